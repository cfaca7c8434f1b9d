<?php
/**
 * Shows administrators what haproof has changed for NDB, and what NDB has refused.
 *
 * Each notice is a row of the table of options, so that all replicas have it and none overwrites another's.
 */

namespace Haproof\Ndb;

const OPTION_PREFIX = 'haproof_ndb_notice_';
const SEARCH_PREFIX = 'haproof_ndb_search_'; // provisioning/clients/failed_searches.py reads these rows
const DISMISS_ACTION = 'haproof_ndb_dismiss';
const NOTICES_MAX = 200; // some plugins create tables with ever new names
const CAPABILITY = 'activate_plugins';
const HEADINGS = [
    'error' => 'The database, MySQL NDB Cluster, cannot do what a plugin needs:',
    'info' => 'haproof has adapted tables to the database, MySQL NDB Cluster:',
];

/** Logs the message, and stores it when the request ends. `$level` is a key of HEADINGS. */
function report(string $level, string $message, ?string $extension = null): void
{
    $extension ??= find_extension(list_calling_files());
    $message = ($extension ? basename($extension) . ': ' : '') . $message;
    if (store_later(OPTION_PREFIX . md5($message), "$level $message")) {
        error_log("haproof: $message");
    }
}

/** Reports a search that has failed. It gets a second row, which an administrator cannot dismiss. */
function report_search(string $table, string $extension): void
{
    report('error', "a search with MATCH in the table $table has failed: NDB has no FULLTEXT index", $extension);
    $search = json_encode(compact('table', 'extension'), JSON_INVALID_UTF8_SUBSTITUTE);
    store_later(SEARCH_PREFIX . md5($search), $search);
}

function list_calling_files(): array
{
    return array_column(debug_backtrace(DEBUG_BACKTRACE_IGNORE_ARGS), 'file');
}

/** The first plugin or theme that has one of the files, such as `plugins/forms`; empty if none has. */
function find_extension(array $files): string
{
    foreach ($files as $file) {
        if (preg_match('~/wp-content/((?:plugins|mu-plugins|themes)/[^/]+)~', $file, $match)) {
            return $match[1];
        }
    }
    return '';
}

/** Adds a row to the table of options when the request ends. Returns false if the request has that row already. */
function store_later(string $name, string $value): bool
{
    static $rows = [];
    if (!$rows) {
        register_shutdown_function(function () use (&$rows) {
            // Again, to run after the plugins' own last work.
            register_shutdown_function(function () use (&$rows) {
                store_rows($rows);
            });
        });
    }
    $is_new = !isset($rows[$name]);
    $rows[$name] = $value;
    return $is_new;
}

/** Uses a connection of its own: the plugin may have left a transaction open, which will be rolled back. */
function store_rows(array $rows): void
{
    $options = $GLOBALS['wpdb']->options;
    $database = new \wpdb(DB_USER, DB_PASSWORD, DB_NAME, DB_HOST);
    $database->suppress_errors();
    $database->query('SET SESSION lock_wait_timeout = 1');
    $room = NOTICES_MAX - count(read_notices($database));
    foreach ($rows as $name => $value) {
        // Changes must leave room for errors, and `haproof check` needs every failed search.
        if (strpos($name, SEARCH_PREFIX) === 0 || $room > (strpos($value, 'info ') === 0 ? NOTICES_MAX / 2 : 0)) {
            $room -= (int) $database->query($database->prepare(
                "INSERT IGNORE INTO $options (option_name, option_value, autoload) VALUES (%s, %s, 'no')",
                $name,
                $value,
            ));
        }
    }
    $database->close();
}

/** The notices that are not dismissed, oldest first: each is its level and its message, by the option's id. */
function read_notices(object $database): array
{
    $rows = $database->get_results($database->prepare(
        "SELECT option_id, option_value FROM {$GLOBALS['wpdb']->options} "
            . "WHERE option_name LIKE %s AND option_value != '' ORDER BY option_id",
        $database->esc_like(OPTION_PREFIX) . '%',
    ));
    return array_map(fn($value) => explode(' ', $value, 2), array_column($rows ?: [], 'option_value', 'option_id'));
}

function show_notices(): void
{
    global $wpdb, $pagenow;
    if (!current_user_can(CAPABILITY)) {
        return;
    }
    $notices = read_notices($wpdb);
    foreach (HEADINGS as $level => $heading) {
        $shown = array_filter($notices, fn($notice) => $notice[0] === $level);
        if ($shown) {
            $url = admin_url('admin-post.php?action=' . DISMISS_ACTION . '&ids=' . implode(',', array_keys($shown)));
            print_notice($level, $heading, array_column($shown, 1), wp_nonce_url($url, DISMISS_ACTION));
        }
    }
    if (in_array($pagenow, ['index.php', 'plugins.php'], true) && uses_ndb($wpdb)) {
        $tables = $wpdb->get_col(
            'SELECT TABLE_NAME FROM information_schema.TABLES '
                . "WHERE TABLE_SCHEMA = DATABASE() AND ENGINE != 'ndbcluster' ORDER BY TABLE_NAME"
        );
        if ($tables) {
            print_notice('error', 'These tables are not replicated, and are lost with their SQL node:', $tables);
        }
    }
}

function print_notice(string $level, string $heading, array $lines, string $dismiss_url = ''): void
{
    printf(
        '<div class="notice notice-%s"><p>%s</p><ul class="ul-disc"><li>%s</li></ul>%s</div>',
        $level,
        esc_html($heading),
        implode('</li><li>', array_map('esc_html', $lines)),
        $dismiss_url ? sprintf('<p><a href="%s">Do not show these again</a></p>', esc_url($dismiss_url)) : '',
    );
}

/** The rows stay, without their text: the same notice does not come back. */
function dismiss_notices(): void
{
    global $wpdb;
    check_admin_referer(DISMISS_ACTION);
    if (!current_user_can(CAPABILITY)) {
        wp_die('Only an administrator can dismiss these notices.', 403);
    }
    foreach (array_intersect(array_keys(read_notices($wpdb)), wp_parse_id_list($_GET['ids'] ?? '')) as $id) {
        $wpdb->update($wpdb->options, ['option_value' => ''], ['option_id' => $id]);
    }
    wp_safe_redirect(wp_get_referer() ?: admin_url());
    exit;
}
