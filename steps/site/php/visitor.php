<?php
/** A page of WordPress that shows all that it knows of its visitor. Its address looks like that of any page. */

require dirname(__DIR__) . '/wp-load.php';

header('Content-Type: application/json');
header('Vary: CF-IPCountry');
echo json_encode([
    'address' => $_SERVER['REMOTE_ADDR'],
    'headers' => getallheaders(),
    'country' => $_SERVER['HTTP_CF_IPCOUNTRY'] ?? '',
    'is_phone' => wp_is_mobile(),
]);
