<?php
/** The configuration of the site in tests/support/live_plugins.py. */

define('DB_NAME', getenv('DATABASE'));
define('DB_USER', 'root');
define('DB_PASSWORD', '');
define('DB_HOST', 'localhost:' . getenv('SOCKET'));
define('DB_CHARSET', 'utf8mb4');
define('DB_COLLATE', '');
define('WP_HOME', getenv('URL'));
define('WP_SITEURL', WP_HOME);
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
define('WP_DISABLE_FATAL_ERROR_HANDLER', true);
define('WFWAF_ENABLED', false); // Wordfence's firewall has an HTTP client of its own
define('HAPROOF_SETTINGS', getenv('SETTINGS') ?: '{}');
$table_prefix = 'wp_';

require_once getenv('HAPROOF_PHP') . '/ndb.php';
require_once getenv('HAPROOF_PHP') . '/coupons.php';
require_once getenv('HAPROOF_PHP') . '/stock.php';
require_once getenv('HAPROOF_PHP') . '/shop-settings.php';
Haproof\add_hook('pre_http_request', fn() => new WP_Error('offline', 'This site sends no requests.'));
require_once ABSPATH . 'wp-settings.php';
