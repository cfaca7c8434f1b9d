<?php
/** `/haproof-locks?NAME` tells another replica whether a process of this one holds that lock. It needs no volume. */

namespace Haproof\Updates;

require_once __DIR__ . '/updates-state.php';

$name = $_SERVER['QUERY_STRING'] === 'updater' ? 'updater' : 'requests';
http_response_code(lock($name, LOCK_EX | LOCK_NB) ? 204 : 423);
lock($name, LOCK_UN);
