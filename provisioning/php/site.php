<?php
/** haproof's part of wp-config.php. */

namespace Haproof;

require_once __DIR__ . '/hooks.php';
require_once __DIR__ . '/saving.php'; // first, so that its output buffer is the outermost one
require_once __DIR__ . '/page-cache.php';
if (getenv('HAPROOF_ADDRESS')) { // in a replica, and not in the test of a backup
    require_once __DIR__ . '/abandoned-views.php';
    require_once __DIR__ . '/updates.php';
}
require_once __DIR__ . '/hosts.php';
require_once __DIR__ . '/mail.php';
require_once __DIR__ . '/coupons.php';
require_once __DIR__ . '/stock.php';
require_once __DIR__ . '/shop-settings.php';
require_once __DIR__ . '/sessions.php';
if (is_external()) {
    require_once __DIR__ . '/access.php';
} else {
    require_once __DIR__ . '/signed-cookies.php';
}
// Drills record which replica has responded. The public does not learn the names of nodes.
$haproof_is_inside = ($_SERVER['HTTP_HOST'] ?? '') === setting('vip');
if ($haproof_is_inside && getenv('HAPROOF_NODE') && strpos($_SERVER['HTTP_USER_AGENT'] ?? '', 'haproof') !== false) {
    header('X-Replica: ' . getenv('HAPROOF_NODE'));
}

define('DISALLOW_FILE_EDIT', true);
define('DISABLE_WP_CRON', true); // scheduler.php starts scheduled work, and no visitor waits for that
if (defined('DOING_CRON')) {
    require_once __DIR__ . '/scheduled-posts.php';
}
if (setting('internet_access')) {
    define('WP_AUTO_UPDATE_CORE', 'minor');
} else {
    define('WP_HTTP_BLOCK_EXTERNAL', true);
    define('AUTOMATIC_UPDATER_DISABLED', true);
}

require_once __DIR__ . '/ndb.php';
