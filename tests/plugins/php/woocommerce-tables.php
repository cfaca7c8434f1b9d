<?php
/** Lets WooCommerce create its tables again, as an update does. Returns those that it misses. */

require_once WC_ABSPATH . 'includes/wc-update-functions.php';
wc_update_10802_restore_orders_meta_key_value_index();
return WC_Install::verify_base_tables(true, true);
