<?php
/** A must-use plugin: holds the orders of a round before WooCommerce reserves their stock, and releases them at once. */

add_action('woocommerce_checkout_order_created', function ($order): void {
    global $wpdb;
    if (!isset($_POST['round'])) {
        return;
    }
    // In the database, which all replicas share. Their clocks are those of one computer.
    $prefix = 'barrier_' . (int) $_POST['round'] . '_';
    add_option($prefix . $order->get_id(), microtime(true), '', 'no');
    $arrivals = "SELECT option_value FROM $wpdb->options WHERE option_name LIKE '$prefix%'";
    $deadline_s = time() + 60;
    while (count($times_s = $wpdb->get_col($arrivals)) < $_POST['customers'] && time() < $deadline_s) {
        usleep(100000);
    }
    @time_sleep_until(max($times_s) + 1);
}, 0);

// Holds one order at a hook, until the test deletes the option.
if (isset($_POST['hold_at'])) {
    add_action($_POST['hold_at'], function (): void {
        global $wpdb;
        add_option('held_order', 1, '', 'no');
        $deadline_s = time() + 50;
        while ($wpdb->get_var("SELECT 1 FROM $wpdb->options WHERE option_name = 'held_order'") && time() < $deadline_s) {
            usleep(100000);
        }
    }, (int) $_POST['priority']);
}
