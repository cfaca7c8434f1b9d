<?php
/**
 * Runs statements as a plugin does, and returns whether each has succeeded.
 *
 * `handle: SQL` goes past WordPress. `disconnect` ends the connection now, and `disconnect during: SQL` just before
 * WordPress sends that statement. `pause` prints a line, and waits for one.
 */

$disconnect = function () use ($wpdb): bool {
    static $other;
    $other ??= new mysqli('localhost', DB_USER, DB_PASSWORD, DB_NAME, 0, getenv('SOCKET'));
    $id = Haproof\Ndb\get_handle($wpdb)->thread_id;
    $other->query("KILL $id");
    while ($other->query("SELECT 1 FROM information_schema.processlist WHERE id = $id")->num_rows) {
        usleep(1000);
    }
    return true;
};
add_filter('query', function ($sql) use ($disconnect) {
    str_ends_with($sql, '-- lost') && $disconnect();
    return $sql;
}, PHP_INT_MAX);
// Without this, WordPress ends the request when it may not reconnect.
$GLOBALS['wp_actions']['template_redirect'] = 1;

return array_map(fn($step) => false !== match (strtok($step, ':')) {
    'handle' => mysqli_query($wpdb->dbh, strtok('')),
    'disconnect' => $disconnect(),
    'disconnect during' => $wpdb->query(strtok('') . ' -- lost'),
    'pause' => print("paused\n") and fgets(STDIN),
    default => $wpdb->query($step),
}, $arguments);
