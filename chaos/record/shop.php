<?php
/** Opens, reads or deletes haproof's part of a WooCommerce shop: HOST ACTION PREFIX PATTERN [STOCK or PRODUCT]. */

$_SERVER = ['HTTP_HOST' => $argv[1], 'SERVER_NAME' => $argv[1]] + $_SERVER;
$_SERVER = ['REMOTE_ADDR' => '127.0.0.1', 'REQUEST_URI' => '/'] + $_SERVER;
require '/var/www/html/wp-load.php';

// Limits of one call that deletes orders. Plugins may keep something of each order in memory.
const HAPROOF_BATCH_S = 60, HAPROOF_BATCH_ORDERS = 1000;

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

function haproof_inspect_shop(): array
{
    return [
        'withholds_mail' => has_filter('woocommerce_mail_callback', 'Haproof\mail_unless_test') !== false,
        'is_coming_soon' => get_option('woocommerce_coming_soon') === 'yes',
    ];
}

/** The addresses of a product's page and of the cart, if guests can open that. */
function haproof_locate(int $product): array
{
    $cart = wc_get_page_id('cart');
    return [get_permalink($product), $cart > 0 && get_post_status($cart) === 'publish' ? get_permalink($cart) : ''];
}

/**
 * The orders of drills and load tests, by their e-mail addresses. An order without one is not found, and was never
 * confirmed. Thousands would not fit into PHP's memory together.
 */
function haproof_list_orders(string $prefix, string $pattern): Generator
{
    $statuses = array_keys(wc_get_order_statuses());
    $query = ['billing_last_name' => 'haproof', 'type' => 'shop_order', 'status' => $statuses];
    $own = '/^' . preg_quote($prefix, '/') . "$pattern@example\\.org$/";
    foreach (array_chunk(wc_get_orders($query + ['limit' => -1, 'return' => 'ids']), 50) as $ids) {
        foreach ($ids as $id) {
            $order = wc_get_order($id);
            if ($order && preg_match($own, $order->get_billing_email())) {
                yield $order;
            }
        }
        function_exists('wp_cache_flush_runtime') && wp_cache_flush_runtime();
    }
}

function haproof_describe_orders(string $prefix, string $pattern): Generator
{
    foreach (haproof_list_orders($prefix, $pattern) as $order) {
        $lines = array_map(fn ($item) => [$item->get_product_id(), $item->get_quantity()], $order->get_items());
        yield [$order->get_billing_email(), $order->get_id(), $order->is_paid(), array_values($lines)];
    }
}

/** Deletes the products, so that no further order begins, and then a batch of orders. Returns the numbers of these. */
function haproof_delete(string $prefix, string $pattern): array
{
    global $wpdb;
    $products = "SELECT ID FROM $wpdb->posts WHERE post_type = 'product' AND post_title REGEXP %s";
    foreach ($wpdb->get_col($wpdb->prepare($products, "^$prefix$pattern$")) as $id) {
        wp_delete_post($id, true);
    }
    [$deleted, $deadline] = [[], time() + HAPROOF_BATCH_S];
    foreach (haproof_list_orders($prefix, $pattern) as $order) {
        $deleted[] = $order->get_id();
        $order->delete(true);
        if (time() >= $deadline || count($deleted) >= HAPROOF_BATCH_ORDERS) {
            break;
        }
    }
    return $deleted;
}

// Only now: WordPress and plugins overwrite global variables.
[, , $action, $prefix, $pattern] = $argv;
$result = !function_exists('wc_get_orders') ? null : match ($action) {
    'open' => haproof_open_shop($prefix, (int) $argv[5]),
    'inspect' => haproof_inspect_shop(),
    'locate' => haproof_locate((int) $argv[5]),
    'read' => iterator_to_array(haproof_describe_orders($prefix, $pattern), false),
    'delete' => haproof_delete($prefix, $pattern),
};
echo "\nhaproof result: ", json_encode($result), "\n";
