<?php
/** Runs another file of this folder in WordPress, as the administrator, and prints its value as the last line. */

$_SERVER['HTTP_HOST'] = $_SERVER['SERVER_NAME'] = substr(getenv('URL'), strlen('http://'));
$_SERVER['REMOTE_ADDR'] = '127.0.0.1';
$_SERVER['REQUEST_URI'] = '/';
if ($argv[1] === 'install') {
    define('WP_INSTALLING', true);
}
require getenv('ROOT') . '/wp-load.php';
require_once ABSPATH . 'wp-admin/includes/admin.php';
require_once ABSPATH . 'wp-admin/includes/upgrade.php';
wp_installing() || wp_set_current_user(1);
$arguments = json_decode($argv[2], true);
echo "\n", json_encode(require __DIR__ . "/$argv[1].php");
