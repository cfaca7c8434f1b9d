<?php
/**
 * `… ROOT HOST` does what saving a post and an upload needs, as the site's user and with its settings.
 *
 * It prints each stage before it starts, so that the last one names what hangs. Rows are written in a transaction that
 * is rolled back, and no plugin is loaded: nothing stays on the site, and no notification goes out.
 */

const POST_BYTES = 200000; // a long post: a short one may still fit into a database that is full
const UPLOAD_BYTES = 65536;

function report(array $values): void
{
    fwrite(STDOUT, "\nprobe " . json_encode($values, JSON_INVALID_UTF8_SUBSTITUTE) . "\n");
}

function fail(string $error, array $details = []): void
{
    $GLOBALS['is_reported'] = true;
    report(['error' => $error] + $details);
    exit;
}

function insert(string $table, array $row): void
{
    global $wpdb;
    if ($wpdb->insert($table, $row) === false) {
        fail($wpdb->last_error ?: "$table refuses a row", ['number' => mysqli_errno($wpdb->dbh)]);
    }
    $id = $wpdb->insert_id;
    $wpdb->delete($table, array_slice($row, 0, 1)); // a table without transactions would keep the row
    if (!$id) {
        fail("$table gives a new row no id: its key lacks AUTO_INCREMENT");
    }
}

/** `$base` is the folder whose owner and mode an administrator would repair. */
function write_file(string $folder, string $base = ''): void
{
    // Always the same name: the next run deletes a file that a lost replica has left.
    $path = "$folder/.haproof-status-" . gethostname();
    error_clear_last();
    $is_written = @file_put_contents($path, str_repeat('x', UPLOAD_BYTES)) === UPLOAD_BYTES;
    $error = error_get_last()['message'] ?? "$path is incomplete";
    @unlink($path);
    if (!$is_written) {
        $error = preg_replace('/^file_put_contents\(.*?\): /', '', $error);
        fail("$folder: $error", ['denied_folder' => str_contains($error, 'Permission denied') ? $base : '']);
    }
}

[, $root, $_SERVER['HTTP_HOST']] = $argv;
$_SERVER = ['REQUEST_METHOD' => 'POST', 'REQUEST_URI' => '/wp-admin/post.php'] + $_SERVER; // no page cache answers this
$is_reported = false;
ini_set('default_socket_timeout', '2');
ob_start();
register_shutdown_function(function () {
    $page = ob_get_contents();
    while (ob_get_level()) {
        ob_end_clean();
    }
    if ($GLOBALS['is_reported']) {
        return;
    }
    if (mysqli_connect_errno()) {
        report(['error' => mysqli_connect_error(), 'number' => mysqli_connect_errno()]);
    } elseif (($database = $GLOBALS['wpdb']->dbh ?? null) && mysqli_errno($database)) {
        report(['error' => mysqli_error($database), 'number' => mysqli_errno($database)]);
    } else {
        report(['stage' => 'code', 'error' => error_get_last()['message'] ?? 'WordPress exits while it starts']);
    }
});

report(['stage' => 'files']);
if (@disk_total_space($root) === false || !@scandir($root)) { // the first always asks the file server
    fail(error_get_last()['message'] ?? "$root cannot be read");
}

report(['stage' => 'database']);
define('SHORTINIT', true);
define('WP_DISABLE_FATAL_ERROR_HANDLER', true);
require "$root/wp-load.php";
$wpdb->suppress_errors();
$wpdb->query('SET SESSION lock_wait_timeout = 1, innodb_lock_wait_timeout = 1');
if ($wpdb->query("SELECT 1 FROM $wpdb->options, $wpdb->posts LIMIT 1") === false) {
    fail($wpdb->last_error, ['number' => mysqli_errno($wpdb->dbh)]);
}

report(['stage' => 'post']);
$mark = 'haproof-status-' . bin2hex(random_bytes(8));
$wpdb->query('START TRANSACTION');
insert($wpdb->posts, ['post_name' => $mark, 'post_status' => 'auto-draft', 'post_content' => str_repeat('x', POST_BYTES)]);
insert($wpdb->postmeta, ['meta_key' => $mark]);
insert($wpdb->usermeta, ['meta_key' => $mark]); // as each login does
insert($wpdb->options, ['option_name' => $mark, 'option_value' => '', 'autoload' => 'no']);
$wpdb->query('ROLLBACK');

report(['stage' => 'upload']);
write_file(ini_get('upload_tmp_dir') ?: sys_get_temp_dir());
wp_plugin_directory_constants();
['path' => $folder, 'basedir' => $base] = wp_upload_dir(null, false);
while (!is_dir($folder)) { // WordPress would create the rest
    $folder = dirname($folder);
}
write_file($folder, is_dir($base) ? $base : $folder);

$is_reported = true;
report(['stage' => 'done']);
