<?php
/** A login form like a shop's. Prints the id of the user with this password or cookie, or 0. */

require dirname(__DIR__) . '/wp-load.php';

$user = isset($_POST['log']) ? wp_authenticate(wp_unslash($_POST['log']), $_POST['pwd']) : wp_get_current_user();
echo "\nhaproof-user:", is_wp_error($user) ? 0 : $user->ID, "\n";
