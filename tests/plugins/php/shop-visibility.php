<?php
/** Makes the shop live or “Coming soon”; returns whether it uses the order tables. */

[$is_live] = $arguments;
update_option('woocommerce_coming_soon', $is_live ? 'no' : 'yes');
return Automattic\WooCommerce\Utilities\OrderUtil::custom_orders_table_usage_is_enabled();
