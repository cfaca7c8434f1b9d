<?php
/** Finds responses that must not replace or remove a good copy, although their status reports no failure. */

namespace Haproof\PageCache;

// Errors of a database in trouble. Many sites have a query that always fails, and their pages must still be renewed.
const DATABASE_TROUBLE = '/\bNDB|Got (temporary )?error|Cluster Failure|gone away|(Lost|Too many) connection|Deadlock'
    . "|Lock wait|Can't (connect|lock)|shutdown|interrupted|crashed|_(posts|postmeta|options|terms)' doesn't exist/i";
const DATABASE_ERROR_PAGES = ['bail', 'dead_db', 'is_blog_installed']; // functions of WordPress
const FATAL_ERRORS = [E_ERROR, E_PARSE, E_CORE_ERROR, E_COMPILE_ERROR, E_USER_ERROR, E_RECOVERABLE_ERROR];

/** Tells the cache if PHP or a query has failed. After a failed query, WordPress says that nothing was found. */
function report_failure(): void
{
    if (has_fatal_error()) {
        header('X-Haproof-Failure: has a fatal error');
    } elseif (has_failed_read()) {
        header('X-Haproof-Failure: has a failed query');
    }
}

/**
 * Filters `wp_die_handler`. A plugin that turns a visitor away with wp_die() gets status 500 unless it names another.
 *
 * WordPress calls that function too, after a fatal error and without a database.
 */
function report_denial($handler)
{
    $callers = array_column(debug_backtrace(DEBUG_BACKTRACE_IGNORE_ARGS), 'function');
    $is_failure = array_intersect($callers, DATABASE_ERROR_PAGES) || has_fatal_error() || has_failed_read();
    if (!$is_failure && !headers_sent()) {
        header('X-Haproof-Denial: yes');
    }
    return $handler;
}

function has_fatal_error(): bool
{
    return in_array(error_get_last()['type'] ?? 0, FATAL_ERRORS, true);
}

function has_failed_read(): bool
{
    $database = $GLOBALS['wpdb'] ?? null;
    $last = ['query' => $database->last_query ?? '', 'error_str' => $database->last_error ?? ''];
    foreach ([...$GLOBALS['EZSQL_ERROR'] ?? [], $last] as $error) {
        $is_write = preg_match('/^\s*(INSERT|UPDATE|DELETE|REPLACE|CREATE|ALTER|DROP)\b/i', $error['query'] ?? '');
        if (!$is_write && is_string($error['error_str'] ?? null) && preg_match(DATABASE_TROUBLE, $error['error_str'])) {
            return true;
        }
    }
    return false;
}

/**
 * Whether a body of HTML, XML or JSON has the end of the document that it starts; null if it starts none.
 *
 * HTML needs no closing tags, so a page is also whole if its footer has run.
 */
function is_whole(string $body, string $content_type, bool $has_footer): ?bool
{
    if (preg_match('/\bjson\b/i', $content_type)) {
        return preg_match('/^\s*[[{]/', $body) ? in_array(substr(rtrim($body), -1), [']', '}'], true) : null;
    }
    if (preg_match('/\bxml\b/i', $content_type)) {
        $start = preg_replace('/<!--.*?-->/s', '', substr($body, 0, 8192));
        if (!preg_match('~<([a-z_][\w:.-]*)[^>]*?(/?)>~i', $start, $root)) {
            return null;
        }
        return $root[2] === '/' || str_contains($body, "</$root[1]");
    }
    if (preg_match('/<(!doctype html|html|head|body)[\s>]/i', $body)) {
        // A script or a comment in the middle of a page may contain the tag.
        $end = strripos($body, '</html');
        return $has_footer || ($end !== false && !is_within_script_or_comment(strtolower(substr($body, 0, $end))));
    }
    return null;
}

function is_within_script_or_comment(string $text_before): bool
{
    $is_open = fn($start, $end) => (int) strrpos(" $text_before", $start) > (int) strrpos(" $text_before", $end);
    return $is_open('<script', '</script') || $is_open('<!--', '-->');
}
