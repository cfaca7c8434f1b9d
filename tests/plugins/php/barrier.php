<?php
/** A must-use plugin: holds the orders of a round before they reserve a coupon or stock, and releases them at once. */

add_filter('query', function (string $sql): string {
    global $wpdb;
    static $has_waited = false;
    $reserves = '/^\s*INSERT INTO (\w+_reserved_stock|.*_(coupon_held|maybe_used_by)_)/s';
    if ($has_waited || !isset($_COOKIE['round']) || !preg_match($reserves, $sql)) {
        return $sql;
    }
    $has_waited = true;
    // In the database, which all replicas share. Their clocks are those of one computer.
    $prefix = 'barrier_' . (int) $_COOKIE['round'] . '_';
    $other = new wpdb(DB_USER, DB_PASSWORD, DB_NAME, DB_HOST); // the order may be in a transaction
    $other->insert($wpdb->options, ['option_name' => uniqid($prefix), 'option_value' => microtime(true), 'autoload' => 'no']);
    $arrivals = "SELECT option_value FROM $wpdb->options WHERE option_name LIKE '$prefix%'";
    $deadline_s = time() + 60;
    while (count($times_s = $other->get_col($arrivals)) < $_COOKIE['customers'] && time() < $deadline_s) {
        usleep(100000);
    }
    @time_sleep_until(max($times_s) + 1);
    return $sql;
});

// Holds one order at a hook, until the test deletes the option.
if (isset($_COOKIE['hold_at'])) {
    add_action($_COOKIE['hold_at'], function (): void {
        global $wpdb;
        add_option('held_order', 1, '', 'no');
        $deadline_s = time() + 50;
        while ($wpdb->get_var("SELECT 1 FROM $wpdb->options WHERE option_name = 'held_order'") && time() < $deadline_s) {
            usleep(100000);
        }
    }, (int) $_COOKIE['priority']);
}
