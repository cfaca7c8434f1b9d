<?php
/** Runs statements as a plugin does. */

return array_map(fn($sql) => [
    'result' => $wpdb->query($sql),
    'error' => $wpdb->last_error,
    'sent' => $wpdb->last_query,
    'class' => get_class($wpdb),
], $arguments);
