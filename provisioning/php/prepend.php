<?php
/** Runs before each script that Apache serves, when PHP has loaded no file of the volume yet. */

namespace Haproof;

// The probes of kubelet and of the page caches must not notice an update, and the question for locks must take none.
if (!in_array(strtok($_SERVER['REQUEST_URI'], '?'), ['/wp-includes/version.php', '/haproof-locks'], true)
    && $_SERVER['REQUEST_URI'] !== '/wp-load.php?haproof-edition') {
    require_once __DIR__ . '/updates-gate.php';
}
require_once __DIR__ . '/sessions.php'; // this file takes its place in sessions.ini
