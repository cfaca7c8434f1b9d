<?php
/**
 * Reads the settings of WooCommerce with one statement. WooCommerce reads about 35 of them one by one for each order,
 * and in NDB each statement is a round trip to the data nodes.
 *
 * Only settings belong here. A counter or a lock must be read at the moment of its use.
 */

namespace Haproof;

const SETTINGS_OF_EACH_REQUEST = [
    'WPLANG', 'can_compress_scripts', 'large_crop', 'medium_crop', 'medium_large_crop',
    'woocommerce_address_autocomplete_provider', 'woocommerce_brand_permalink',
    'woocommerce_custom_orders_table_background_sync_mode', 'woocommerce_custom_orders_table_data_sync_enabled',
    'woocommerce_pickup_location_settings', 'woocommerce_thumbnail_cropping',
];
const SETTINGS_OF_ORDERS = [
    'pickup_location_pickup_locations', 'woocommerce_customer_verify_email_settings',
    'woocommerce_downloads_grant_access_after_payment', 'woocommerce_email_background_color',
    'woocommerce_email_base_color', 'woocommerce_email_body_background_color', 'woocommerce_email_footer_text',
    'woocommerce_email_footer_text_color', 'woocommerce_email_from_address', 'woocommerce_email_from_name',
    'woocommerce_email_header_image', 'woocommerce_email_reply_to_address', 'woocommerce_email_reply_to_enabled',
    'woocommerce_email_reply_to_name', 'woocommerce_email_text_color', 'woocommerce_enable_guest_checkout',
    'woocommerce_enable_signup_and_login_from_checkout', 'woocommerce_hold_stock_minutes',
    'woocommerce_logs_default_handler', 'woocommerce_logs_level_threshold', 'woocommerce_logs_logging_enabled',
    'woocommerce_notify_low_stock_amount', 'woocommerce_pos_store_name', 'woocommerce_refund_returns_page_id',
    'woocommerce_ship_to_destination',
];

add_hook('muplugins_loaded', function (): void {
    $is_shop = in_array('woocommerce/woocommerce.php', (array) get_option('active_plugins'), true);
    if (!$is_shop || !function_exists('wp_prime_option_caches')) { // since WordPress 6.4
        return;
    }
    $may_order = ($_SERVER['REQUEST_METHOD'] ?? '') === 'POST' && strpos($_SERVER['REQUEST_URI'], 'checkout') !== false;
    wp_prime_option_caches([...SETTINGS_OF_EACH_REQUEST, ...($may_order ? SETTINGS_OF_ORDERS : [])]);
    if ($GLOBALS['wpdb']->last_error) { // WordPress has noted that none of the settings exists
        wp_cache_delete('notoptions', 'options');
    }
}, 10, 0);
