<?php
/** Functions for code that runs in wp-config.php, before WordPress has its own. */

namespace Haproof;

/** A value of `create_settings` in __init__.py; null if it is not set. */
function setting(string $name)
{
    static $settings;
    $settings ??= json_decode(HAPROOF_SETTINGS, true, 8, JSON_THROW_ON_ERROR);
    return $settings[$name] ?? null;
}

/** Adds a filter or an action. Plugins come later, so with PHP_INT_MAX only those with that priority override it. */
function add_hook(string $hook, $callback, int $priority = 10, int $accepted_args = 1): void
{
    if (function_exists('add_filter')) { // as in WP-CLI
        add_filter($hook, $callback, $priority, $accepted_args);
        return;
    }
    // The form that WP_Hook::build_preinitialized_hooks reads.
    $GLOBALS['wp_filter'][$hook][$priority][] = ['function' => $callback, 'accepted_args' => $accepted_args];
}

/** The arguments for WordPress's HTTP client, with a further header if the request is for the site itself. */
function add_loopback_header(array $request, $url, string $name, string $value): array
{
    $own_hosts = [...setting('hosts'), setting('vip'), 'localhost', '127.0.0.1'];
    if (in_array(strtolower((string) parse_url((string) $url, PHP_URL_HOST)), $own_hosts, true)) {
        $headers = $request['headers'] ?? [];
        $headers = is_array($headers) ? $headers : \WP_Http::processHeaders($headers)['headers'];
        $request['headers'] = [$name => $value] + $headers;
    }
    return $request;
}

/** Calls `$callback` before the headers are sent. PHP keeps one such callback: a repeated call takes it back. */
function call_before_headers(callable $callback): void
{
    static $callbacks = [];
    if (!in_array($callback, $callbacks, true)) {
        $callbacks[] = $callback;
    }
    header_register_callback(fn() => array_map('call_user_func', $callbacks));
}

/**
 * Opens an output buffer that outlasts the hook `shutdown`, in which plugins still write.
 *
 * Plugins can close it: some do so in a loop until no buffer is left.
 */
function open_lasting_buffer(callable $handler, int $bytes_max): void
{
    static $levels;
    if ($levels === null) {
        $levels = [];
        $flush_other_buffers = function () use (&$levels): void {
            for ($level = ob_get_level(); $level > max([0, ...$levels]); $level--) {
                ob_end_flush();
            }
        };
        register_shutdown_function(function () use ($flush_other_buffers): void {
            if (function_exists('remove_action') && remove_action('shutdown', 'wp_ob_end_flush_all', 1)) {
                add_hook('shutdown', $flush_other_buffers, 1, 0);
            }
        });
    }
    ob_start(function (string $output, int $phase) use ($handler, &$levels): string {
        if ($phase & PHP_OUTPUT_HANDLER_FINAL) {
            array_pop($levels);
        }
        return $handler($output, $phase);
    }, $bytes_max);
    $levels[] = ob_get_level();
}
