<?php
/** Makes plugins work on MySQL NDB Cluster (docs/plugins.md). Runs in wp-config.php, and writes no file. */

namespace Haproof\Ndb;

use function Haproof\add_hook;
use function Haproof\setting;

require_once __DIR__ . '/hooks.php';
require_once __DIR__ . '/ndb-claims.php';
require_once __DIR__ . '/ndb-notices.php';
require_once __DIR__ . '/ndb-options.php';
require_once __DIR__ . '/ndb-sql.php';
require_once __DIR__ . '/ndb-transactions.php';

add_hook('query', __NAMESPACE__ . '\filter_query', PHP_INT_MAX);
// The first hook after WordPress has connected, and before its first query.
add_hook('enable_loading_object_cache_dropin', __NAMESPACE__ . '\enable_retries');
add_hook('template_redirect', __NAMESPACE__ . '\hold_search_page', PHP_INT_MAX, 0);
add_hook('all_admin_notices', __NAMESPACE__ . '\show_notices', 10, 0);
add_hook('admin_post_' . DISMISS_ACTION, __NAMESPACE__ . '\dismiss_notices', 10, 0);

/** Sees every query, also with the owner's own db.php. */
function filter_query($sql)
{
    if (!is_string($sql) || !$sql) {
        return $sql;
    }
    $database = find_caller();
    if (starts_with($sql, 'CREATE|ALTER|DROP INDEX|SAVEPOINT') && uses_ndb($database)) {
        $sql = adapt($database, $sql);
    }
    if (stripos($sql, 'AGAINST') !== false && starts_with($sql, 'SELECT|WITH|INSERT|REPLACE|UPDATE|DELETE')) {
        require_once __DIR__ . '/ndb-searches.php';
        check_search($database, $sql);
    }
    if (strpos($sql, 'actionscheduler_actions t1 JOIN') !== false && uses_ndb($database)) {
        $sql = adapt_claim($sql);
    }
    return Transaction::of($database)->admit($database, adapt_option_read($sql));
}

function adapt(object $database, string $sql): string
{
    require_once __DIR__ . '/ndb-statements.php';
    $findings = new Findings();
    $has_one_sql_node = defined('HAPROOF_SETTINGS') && setting('has_one_sql_node');
    $adapted = adapt_statement($sql, fn($query) => read_row($database, $query), $findings, $has_one_sql_node);
    array_map(fn($remark) => report('info', $remark), $findings->remarks);
    array_map(fn($problem) => report('error', $problem), $findings->problems);
    return $adapted;
}

/** A template may search after it has begun its output, and a search that fails must still get its status. */
function hold_search_page(): void
{
    if (is_search()) {
        ob_start();
    }
}

/** Replaces WordPress's own class for the database, and no other. Returns the filter's value as it is. */
function enable_retries($value)
{
    global $wpdb;
    if (get_class($wpdb) === \wpdb::class) {
        require_once __DIR__ . '/ndb-retries.php';
        $wpdb = RetryingDatabase::take_over($wpdb);
    }
    return $value;
}

/** The connection that runs the query. A plugin may have one of its own, to another server. */
function find_caller(): object
{
    $frames = debug_backtrace(DEBUG_BACKTRACE_PROVIDE_OBJECT | DEBUG_BACKTRACE_IGNORE_ARGS, 8);
    $callers = array_column($frames, 'object');
    return current(array_filter($callers, fn($caller) => $caller instanceof \wpdb)) ?: $GLOBALS['wpdb'];
}

/** A backup is also restored to a server without NDB, to test it. */
function uses_ndb(object $database): bool
{
    return !strcasecmp(read_row($database, 'SELECT @@GLOBAL.default_storage_engine')[0] ?? '', 'ndbcluster');
}

/** The first row of a query, as a list; null if it has none or fails. */
function read_row(object $database, string $sql): ?array
{
    $suppressed = $database->suppress_errors();
    $row = $database->get_row($sql, ARRAY_N);
    $database->suppress_errors($suppressed);
    return $row;
}
