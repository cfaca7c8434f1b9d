<?php
/** A must-use plugin: appends a request's statements and their times to the file `statements`, if it has that cookie. */

if (isset($_COOKIE['profile'])) {
    define('SAVEQUERIES', true);
    register_shutdown_function(fn() => register_shutdown_function(function (): void {
        $line = json_encode(array_map(fn($query) => array_slice($query, 0, 2), $GLOBALS['wpdb']->queries));
        file_put_contents(ABSPATH . 'statements', "$line\n", FILE_APPEND | LOCK_EX);
    }));
}
