<?php
/** haproof's part of wp-config.php. */

namespace Haproof;

require_once __DIR__ . '/hooks.php';
require_once __DIR__ . '/hosts.php';

define('DISALLOW_FILE_EDIT', true);
if (setting('internet_access')) {
    define('WP_AUTO_UPDATE_CORE', 'minor');
} else {
    define('WP_HTTP_BLOCK_EXTERNAL', true);
    define('AUTOMATIC_UPDATER_DISABLED', true);
}

if (file_exists(__DIR__ . '/ndb.php')) {
    require_once __DIR__ . '/ndb.php';
}
