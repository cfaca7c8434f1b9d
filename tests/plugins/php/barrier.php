<?php
/** A must-use plugin: holds each order before WooCommerce reserves its stock, until all customers are that far. */

add_action('woocommerce_checkout_order_created', function (): void {
    $arrivals = ABSPATH . 'arrivals';
    file_put_contents($arrivals, '.', FILE_APPEND);
    $deadline_s = time() + 60;
    while (strlen(file_get_contents($arrivals)) < $_POST['customers'] && time() < $deadline_s) {
        usleep(500);
    }
}, 0);
