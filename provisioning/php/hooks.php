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
