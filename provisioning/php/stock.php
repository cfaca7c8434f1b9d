<?php
/**
 * Earlier releases of WooCommerce, such as 10.9, ignore an order's reservation as soon as the order is paid, and reduce
 * the stock only later. Between these steps, another customer can buy the same item. Here the reservation counts until
 * the stock is reduced.
 */

namespace Haproof;

add_hook('woocommerce_query_for_reserved_stock', function ($query) {
    // A second list of states names reservations that do not count.
    return preg_replace("/'wc-pending'/", "\$0, 'wc-processing', 'wc-on-hold', 'wc-completed'", $query, 1);
});
// WooCommerce releases it too, but may send e-mail first; the item would count twice for that time.
add_hook('woocommerce_reduce_order_stock', function ($order): void {
    if (function_exists('wc_release_stock_for_order')) {
        wc_release_stock_for_order($order);
    }
});
