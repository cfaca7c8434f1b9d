<?php
/**
 * NDB has no FULLTEXT index, so a query with MATCH fails, and WordPress would say that nothing was found.
 *
 * A visitor's own search ends with an error instead. Other pages render without that list, such as “related posts”.
 */

namespace Haproof\Ndb;

const NO_FULLTEXT_INDEX = [1191, 1214];
const SEARCH_ERROR = 'The search of this site does not work at the moment. This does not mean that nothing was found.';
const SEARCH_PARAMETERS = ['s', 'search'];
// The filters with which a plugin changes WordPress's own query. The plugin has returned when the query runs.
const QUERY_FILTERS = [
    'posts_search', 'posts_where', 'posts_where_paged', 'posts_where_request', 'posts_join', 'posts_fields',
    'posts_orderby', 'posts_search_orderby', 'posts_clauses', 'posts_clauses_request', 'posts_request',
];

/** Call it before `$sql` runs. If its MATCH will fail, reports that, and ends a request that is a search. */
function check_search(object $database, string $sql): void
{
    $code = preg_replace('/' . STRING . '/s', "''", $sql) ?? $sql;
    if (!preg_match('/\bMATCH\b(.*?)\bAGAINST\b/is', $code, $match) || !lacks_fulltext_index($database, $sql)) {
        return;
    }
    $callers = array_column(debug_backtrace(DEBUG_BACKTRACE_PROVIDE_OBJECT | DEBUG_BACKTRACE_IGNORE_ARGS), 'object');
    $query = current(array_filter($callers, fn($caller) => $caller instanceof \WP_Query)) ?: null;
    $files = [...$query ? list_searching_filters() : [], ...list_calling_files()];
    report_search(find_searched_table($code, $match[1]), find_extension($files));
    if ($query && $query->is_main_query() && $query->is_search() || is_visitors_search($sql)) {
        end_with_error();
    }
}

/** The server decides, without running the statement: a table outside NDB may have the index. */
function lacks_fulltext_index(object $database, string $sql): bool
{
    return !read_row($database, "EXPLAIN $sql") && in_array(get_handle($database)->errno ?? 0, NO_FULLTEXT_INDEX, true);
}

/** The table that `$columns` name, also by an alias; else the first one of the statement. */
function find_searched_table(string $code, string $columns): string
{
    $code = str_replace('`', '', $code);
    $alias = preg_match('/([\w$]+)\.[\w$]+\s*(?:[,)]|$)/', str_replace('`', '', $columns), $match) ? $match[1] : '';
    $table = '\s*(?:[\w$]+\.)?([\w$]+)';
    $pattern = $alias
        ? "/(?:\\bFROM\\b|\\bJOIN\\b|\\bUPDATE\\b|,)$table\\s+(?:AS\\s+)?" . preg_quote($alias) . '\b(?!\.)/i'
        : "/\\b(?:FROM|UPDATE)\\b$table/i";
    return preg_match($pattern, $code, $match) ? $match[1] : $alias;
}

/** The files that have a callback of QUERY_FILTERS, and contain a search with MATCH. */
function list_searching_filters(): array
{
    $files = [];
    foreach (QUERY_FILTERS as $hook) {
        foreach (array_merge([], ...$GLOBALS['wp_filter'][$hook]->callbacks ?? []) as ['function' => $callback]) {
            if (is_callable($callback)) {
                $files[] = (new \ReflectionFunction(\Closure::fromCallable($callback)))->getFileName();
            }
        }
    }
    $has_search = fn($file) => is_file($file) && preg_match('/\bAGAINST\s*\(/i', file_get_contents($file));
    return array_values(array_filter(array_unique($files), $has_search));
}

/** Whether the request asks for what `$sql` searches. */
function is_visitors_search(string $sql): bool
{
    if (did_action('clean_post_cache')) { // the request saves a post, and a plugin looks for posts like it
        return false;
    }
    preg_match_all('/\bAGAINST\s*\(\s*(' . STRING . ')/is', $sql, $matches);
    $searched = list_words($matches[1]);
    $wp = $GLOBALS['wp'] ?? null;
    $parameters = $_GET + $_POST + read_json_parameters() + array_intersect_key($wp->query_vars ?? [], ['s' => 0]);
    $term = list_words(array_intersect_key($parameters, array_flip(SEARCH_PARAMETERS)));
    // Before the template, as in REST and AJAX, a search has no sidebar that could be the cause.
    $is_before_template = !did_action('template_redirect');
    $names = [$parameters['action'] ?? '', $parameters['wc-ajax'] ?? '', $wp->query_vars['rest_route'] ?? ''];
    if (array_intersect($term, $searched) || $is_before_template && ($term || in_array('sear', list_words($names)))) {
        return true;
    }
    // A plugin's own form: most of the searched words come from the request, and not from the name of a page.
    $of_page = did_action('parse_request') && !defined('REST_REQUEST') ? $wp->public_query_vars : [];
    $own = list_words(array_diff_key($parameters, array_flip([...$of_page, 'action', 'slug', 'rest_route'])));
    return $searched && 2 * count(array_intersect($searched, $own)) > count($searched);
}

function read_json_parameters(): array
{
    $is_json = stripos($_SERVER['CONTENT_TYPE'] ?? '', 'json') !== false;
    return $is_json ? (array) json_decode(file_get_contents('php://input'), true) : [];
}

/** The first four characters of each word in `$values`: a plugin may search for the stems of a visitor's words. */
function list_words(array $values): array
{
    $words = [];
    array_walk_recursive($values, function ($value) use (&$words): void {
        preg_match_all('/([\pL\pN]{1,4})[\pL\pN]*/u', mb_strtolower((string) $value), $matches);
        array_push($words, ...$matches[1] ?? []);
    });
    return array_unique($words);
}

/** With status 500, which no cache stores, in the format that the request expects. */
function end_with_error(): void
{
    static $is_ending = false;
    if ($is_ending) { // a plugin searches again while the request ends
        return;
    }
    $is_ending = true;
    if (defined('REST_REQUEST') && REST_REQUEST) {
        add_filter('wp_die_handler', fn() => '_json_wp_die_handler', PHP_INT_MAX);
    }
    wp_die(SEARCH_ERROR, 'Search failed', ['response' => 500, 'code' => 'haproof_search_failed']);
}
