<?php
/** Decides which statements and requests must wait for the disks. In doubt, they do. */

namespace Haproof\Saving;

use function Haproof\Ndb\starts_with;
use function Haproof\setting;

require_once __DIR__ . '/ndb-sql.php';

// What a visitor loses nothing by repeating. By table without its prefix: the column that names a row, and such names.
const REPEATABLE_ROWS = [
    'options' => ['option_name', '_(site_)?transient_.*|action_scheduler_lock_.*|haproof_ndb_.*'],
    'postmeta' => ['meta_key', '_oembed_.*|_edit_lock|_new_order_email_sent'],
    'usermeta' => ['meta_key', '_woocommerce_persistent_cart_\d+|wc_last_active'],
];
const CARTS_TABLE = 'woocommerce_sessions';
const CAMPAIGN_PARAMETERS = '/^(utm_\w+|fbclid|gclid|msclkid)$/';

function is_get(): bool
{
    return in_array($_SERVER['REQUEST_METHOD'] ?? '', ['GET', 'HEAD'], true);
}

/** Whether the request can carry more than an address of a page: a form, or a link with parameters. */
function may_send_data(): bool
{
    return !is_get() || $_GET;
}

function is_anonymous_get(): bool
{
    return is_get() && !preg_grep('/^wordpress_logged_in_/', array_keys($_COOKIE));
}

/** Whether the address names only content. Such a visitor sends nothing, whatever a view counter writes. */
function asks_for_content(\WP $wp): bool
{
    $types = [...array_values(get_post_types([], 'objects')), ...array_values(get_taxonomies([], 'objects'))];
    $content = [...(new \WP())->public_query_vars, ...array_column($types, 'query_var')];
    $parameters = preg_grep(CAMPAIGN_PARAMETERS, array_keys($_GET), PREG_GREP_INVERT);
    return !array_diff([...$parameters, ...array_keys($wp->query_vars)], $content);
}

/** Whether the statement may commit the writes before it, and writes nothing itself. */
function ends_transaction(string $sql): bool
{
    return starts_with($sql, 'COMMIT|BEGIN|START|LOCK|UNLOCK|SET\b.*\bautocommit');
}

function must_wait_for(string $sql, string $prefix): bool
{
    return !is_read($sql) && !is_repeatable($sql, $prefix);
}

function is_read(string $sql): bool
{
    $reads = 'SELECT|SHOW|DESC|DESCRIBE|EXPLAIN|SET|USE|DO|ROLLBACK|SAVEPOINT|RELEASE';
    return starts_with($sql, $reads) || starts_with($sql, 'WITH') && preg_match('/\b(UPDATE|DELETE)\b/i', $sql) === 0;
}

/** Whether the statement changes only what a visitor loses nothing by repeating. */
function is_repeatable(string $sql, string $prefix): bool
{
    [$code, $strings] = separate_strings($sql);
    $start = '/^(?:(?:INSERT(?: IGNORE)?|REPLACE) INTO (\w+)|UPDATE (\w+) SET|DELETE FROM (\w+) WHERE)\b[^"#;]*+$/i';
    if (!preg_match($start, $code, $match) || preg_match('~/\*|--~', $code)) {
        return false;
    }
    $table = end($match);
    $patterns = [$prefix . CARTS_TABLE, ...setting('tables_without_wait') ?? []];
    if (array_filter($patterns, fn($pattern) => fnmatch($pattern, $table))) {
        return true;
    }
    $rows = str_starts_with($table, $prefix) ? REPEATABLE_ROWS[substr($table, strlen($prefix))] ?? null : null;
    if (!$rows || ($name = $strings[find_value($code, $rows[0])] ?? null) === null) {
        return false;
    }
    // Pages schedule their housekeeping again. A form may schedule what its visitor has asked for.
    return preg_match("/^(?:$rows[1])$/D", $name) || $table === "{$prefix}options" && $name === 'cron' && is_get();
}

/** The statement with `?0`, `?1` … in place of its strings, in single spaces and without backticks; and the strings. */
function separate_strings(string $sql): array
{
    [$code, $strings] = ['', []];
    foreach (explode("'", strtr($sql, ['\\\\' => '.', "\\'" => '.'])) as $index => $part) {
        if ($index % 2) {
            $code .= $mark = '?' . count($strings);
            $strings[$mark] = $part;
        } else {
            $code .= $part;
        }
    }
    return [trim(preg_replace('/\s+/', ' ', str_replace('`', '', $code)), ' ;'), $strings];
}

/** The value that `$column` has in all rows that the statement changes; empty if it names no such value. */
function find_value(string $code, string $column): string
{
    if (preg_match('/^[\w ]+ \(([\w, ]+)\) VALUES \(([^()]+)\)(?: ON DUPLICATE KEY UPDATE .*)?$/i', $code, $match)) {
        $position = array_search($column, array_map('trim', explode(',', $match[1])), true);
        return $position === false ? '' : trim(explode(',', $match[2])[$position] ?? '');
    }
    $equality = '\w+ = [\w?]+';
    $pattern = "/^(?:UPDATE|DELETE)\\b[^()]* WHERE (?:$equality AND )*$column = (\\?\\d+)(?: AND $equality)*$/i";
    return preg_match($pattern, $code, $match) ? $match[1] : '';
}
