<?php
/** Opens, reads or deletes a drill's part of a WooCommerce shop: HOST open|read|delete PREFIX PATTERN [STOCK]. */

$_SERVER = ['HTTP_HOST' => $argv[1], 'SERVER_NAME' => $argv[1]] + $_SERVER;
$_SERVER = ['REMOTE_ADDR' => '127.0.0.1', 'REQUEST_URI' => '/'] + $_SERVER;
require '/var/www/html/wp-load.php';

/** Hidden from the catalogue, and free: an order then needs no method of payment or shipping, and moves no money. */
function haproof_create_product(string $name, int $stock): int
{
    $product = new WC_Product_Simple();
    $product->set_props([
        'name' => $name, 'regular_price' => '0', 'virtual' => true, 'catalog_visibility' => 'hidden',
        'manage_stock' => true, 'stock_quantity' => $stock,
    ]);
    return $product->save();
}

/** The shop's own checkout. If guests cannot open that page, a new page has the same block or form. */
function haproof_find_checkout(string $name): int
{
    $page = get_post(wc_get_page_id('checkout'));
    if ($page?->post_status === 'publish' && get_option('woocommerce_coming_soon') !== 'yes') {
        return $page->ID;
    }
    $content = $page && has_block('woocommerce/checkout', $page) ? $page->post_content : '[woocommerce_checkout]';
    return wp_insert_post(wp_slash([
        'post_type' => 'page', 'post_status' => 'publish', 'post_title' => $name, 'post_content' => $content,
    ]));
}

function haproof_open_shop(string $prefix, int $stock): array
{
    $name = fn () => $prefix . bin2hex(random_bytes(8));
    $countries = WC()->countries;
    $address = array_key_exists('DE', $countries->get_allowed_countries())
        ? ['country' => 'DE', 'state' => '', 'postcode' => '10115']
        : [
            'country' => $countries->get_base_country(), 'state' => $countries->get_base_state(),
            'postcode' => $countries->get_base_postcode(),
        ];
    return [
        'product' => haproof_create_product($name(), 1000000),
        'scarce_product' => haproof_create_product($name(), $stock),
        'checkout' => get_permalink(haproof_find_checkout($name())),
        'address' => array_map('strval', $address),
    ];
}

/** The orders of drills, by their e-mail addresses. An order without one is not found, and was never confirmed. */
function haproof_list_orders(string $prefix, string $pattern): array
{
    $statuses = array_keys(wc_get_order_statuses());
    $orders = wc_get_orders(['billing_last_name' => 'haproof', 'type' => 'shop_order', 'status' => $statuses, 'limit' => -1]);
    $own = '/^' . preg_quote($prefix, '/') . "$pattern@example\\.org$/";
    return array_values(array_filter($orders, fn ($order) => preg_match($own, $order->get_billing_email())));
}

function haproof_describe_order(WC_Order $order): array
{
    $lines = array_map(fn ($item) => [$item->get_product_id(), $item->get_quantity()], $order->get_items());
    return [$order->get_billing_email(), $order->get_id(), $order->is_paid(), array_values($lines)];
}

function haproof_delete(string $prefix, string $pattern): bool
{
    global $wpdb;
    foreach (haproof_list_orders($prefix, $pattern) as $order) {
        $order->delete(true);
    }
    $products = "SELECT ID FROM $wpdb->posts WHERE post_type = 'product' AND post_title REGEXP %s";
    foreach ($wpdb->get_col($wpdb->prepare($products, "^$prefix$pattern$")) as $id) {
        wp_delete_post($id, true);
    }
    return true;
}

// Only now: WordPress and plugins overwrite global variables.
[, , $action, $prefix, $pattern] = $argv;
$result = !function_exists('wc_get_orders') ? null : match ($action) {
    'open' => haproof_open_shop($prefix, (int) $argv[5]),
    'read' => array_map('haproof_describe_order', haproof_list_orders($prefix, $pattern)),
    'delete' => haproof_delete($prefix, $pattern),
};
echo "\nhaproof result: ", json_encode($result), "\n";
