<?php
/**
 * Shows administrators what haproof has changed for NDB, and what NDB has refused.
 *
 * Each notice is a row of the table of options, so that all replicas have it and none overwrites another's.
 */

namespace Haproof\Ndb;

const OPTION_PREFIX = 'haproof_ndb_notice_';
const DISMISS_ACTION = 'haproof_ndb_dismiss';
const NOTICES_MAX = 200; // some plugins create tables with ever new names
const CAPABILITY = 'activate_plugins';
const HEADINGS = [
    'error' => 'The database, MySQL NDB Cluster, cannot do what a plugin needs:',
    'info' => 'haproof has adapted tables to the database, MySQL NDB Cluster:',
];

/** Logs the message, and stores it when the request ends. `$level` is a key of HEADINGS. */
function report(string $level, string $message): void
{
    static $notices = [];
    $message = find_plugin() . $message;
    if (!$notices) {
        register_shutdown_function(function () use (&$notices) {
            // Again, to run after the plugins' own last work.
            register_shutdown_function(fn() => store_notices($notices));
        });
    }
    if (!isset($notices[$message])) {
        $notices[$message] = $level;
        error_log("haproof: $message");
    }
}

/** The folder of the plugin or theme that runs the query, with a colon; empty if WordPress itself does. */
function find_plugin(): string
{
    foreach (array_column(debug_backtrace(DEBUG_BACKTRACE_IGNORE_ARGS), 'file') as $file) {
        if (preg_match('~/wp-content/(?:plugins|mu-plugins|themes)/([^/]+)~', $file, $match)) {
            return "$match[1]: ";
        }
    }
    return '';
}

/** Uses a connection of its own: the plugin may have left a transaction open, which will be rolled back. */
function store_notices(array $notices): void
{
    $options = $GLOBALS['wpdb']->options;
    $database = new \wpdb(DB_USER, DB_PASSWORD, DB_NAME, DB_HOST);
    $database->suppress_errors();
    $database->query('SET SESSION lock_wait_timeout = 1');
    $room = NOTICES_MAX - count(read_notices($database));
    foreach ($notices as $message => $level) {
        // Changes must leave room for errors.
        if ($room > ($level === 'error' ? 0 : NOTICES_MAX / 2)) {
            $room -= (int) $database->query($database->prepare(
                "INSERT IGNORE INTO $options (option_name, option_value, autoload) VALUES (%s, %s, 'no')",
                OPTION_PREFIX . md5($message),
                "$level $message",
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
