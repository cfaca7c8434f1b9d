<?php
/**
 * `… HOST TITLE` schedules a post for now, and prints its id; `… HOST TITLE ID` deletes it and its event.
 *
 * No page shows posts of its type, and plugins do not announce them. WordPress publishes a post at once if its date is
 * less than a minute away, so the date is changed afterwards.
 */

$_SERVER['HTTP_HOST'] = $argv[1];
require '/var/www/html/wp-load.php';

if (isset($argv[3])) {
    $result = (bool) wp_delete_post((int) $argv[3], true);
} else {
    $result = wp_insert_post(['post_title' => $argv[2], 'post_type' => 'haproof', 'post_status' => 'draft']);
    $now = ['post_date' => current_time('mysql'), 'post_date_gmt' => current_time('mysql', true)];
    $wpdb->update($wpdb->posts, ['post_status' => 'future'] + $now, ['ID' => $result]);
    clean_post_cache($result);
    _future_post_hook($result, get_post($result));
}
echo "\nhaproof-result:", json_encode($result), "\n";
