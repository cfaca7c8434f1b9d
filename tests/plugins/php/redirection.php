<?php
/** Does what Redirection's setup page does, and adds a redirect. */

[$source, $target] = $arguments;
$error = Redirection\Database\Database::get_latest_database()->install();
$item = is_wp_error($error) ? $error : Red_Item::create([
    'url' => $source, 'action_data' => ['url' => $target], 'action_code' => 301, 'action_type' => 'url',
    'match_type' => 'url', 'group_id' => $wpdb->get_var('SELECT MIN(id) FROM wp_redirection_groups'),
]);
return is_wp_error($item) ? $item->get_error_message() : null;
