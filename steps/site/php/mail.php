<?php
/** `… HOST ADDRESS` sends an e-mail as plugins do, and prints why that failed, or an empty text. */

$_SERVER['HTTP_HOST'] = $_SERVER['SERVER_NAME'] = $argv[1];
require '/var/www/html/wp-load.php';

$reason = 'wp_mail returned false';
add_action('wp_mail_failed', function ($error) use (&$reason) {
    $reason = $error->get_error_message();
});
$is_sent = wp_mail($argv[2], 'haproof: your site can send e-mail', 'A test run sent this from ' . home_url('/'));
echo "\nhaproof-result:", json_encode($is_sent ? '' : $reason), "\n";
