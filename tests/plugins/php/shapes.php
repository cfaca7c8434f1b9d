<?php
/** Installs or updates the test plugin's tables; returns the statements that changed or tried to change a table. */

[$version] = $arguments;
$sent = [];
add_filter('query', function ($sql) use (&$sent) {
    return preg_match('/^(CREATE|ALTER)/', $sql) ? $sent[] = $sql : $sql;
}, PHP_INT_MAX);
Shapes\install($version);
return $sent;
