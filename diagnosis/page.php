<?php
/** `… ROOT HOST` renders the front page as for a visitor, and prints what WordPress knows when the request ends. */

/** The files of the callbacks that WordPress was running, the innermost first. */
function list_running_files(): array
{
    $files = [];
    foreach (array_reverse($GLOBALS['wp_current_filter'] ?? []) as $name) {
        $hook = $GLOBALS['wp_filter'][$name] ?? null;
        foreach ($hook ? $hook->callbacks[$hook->current_priority()] ?? [] : [] as ['function' => $callback]) {
            if (is_callable($callback)) {
                $files[] = (new ReflectionFunction(Closure::fromCallable($callback)))->getFileName();
            }
        }
    }
    return array_values(array_filter($files, fn($file) => str_starts_with((string) $file, WP_CONTENT_DIR)));
}

function describe_end(): array
{
    $error = error_get_last();
    if ($error && $error['type'] & (E_ERROR | E_PARSE | E_COMPILE_ERROR | E_USER_ERROR)) {
        return ['error' => strtok($error['message'], "\n"), 'file' => $error['file']];
    }
    if (function_exists('did_action') && did_action('setup_theme') && ($errors = wp_get_theme()->errors())) {
        $usable = array_filter(wp_get_themes(), fn($theme) => !$theme->parent());
        return ['error' => html_entity_decode(strip_tags($errors->get_error_message())), 'theme' => key($usable) ?? ''];
    }
    if (defined('ABSPATH') && function_exists('wp_is_maintenance_mode') && wp_is_maintenance_mode()) {
        return ['error' => 'WordPress is in maintenance mode', 'file' => ABSPATH . '.maintenance'];
    }
    if (isset($GLOBALS['is_rendered'])) {
        $failed = $GLOBALS['wpdb']->last_error ?? '';
        return ['error' => $failed ?: 'PHP reports no error', 'file' => $GLOBALS['template'] ?? '', 'is_clean' => !$failed];
    }
    $running = array_unique(list_running_files());
    $included = get_included_files();
    return ['error' => 'the request exits early', 'file' => count($running) === 1 ? $running[0] : ($running ? '' : end($included))];
}

$_SERVER = ['HTTP_HOST' => $argv[2], 'SERVER_NAME' => $argv[2], 'REQUEST_URI' => '/', 'REQUEST_METHOD' => 'GET'] + $_SERVER;
register_shutdown_function(function () {
    fwrite(STDERR, "\nrendering " . json_encode(describe_end(), JSON_INVALID_UTF8_SUBSTITUTE) . "\n");
});
require "$argv[1]/index.php";
$is_rendered = true;
