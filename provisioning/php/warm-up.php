<?php
/**
 * `php warm-up.php HOST` requests the front page before visitors do, so that PHP compiles its files once.
 *
 * Otherwise all visitors of a new replica compile them at the same time: after a power cut of everything, two
 * processors never caught up.
 */

for ($tries = 0; $tries < 60 && !@fsockopen('127.0.0.1', 80); $tries++) {
    sleep(1);
}
$request = ['header' => "Host: $argv[1]", 'timeout' => 30, 'follow_location' => 0];
@file_get_contents('http://127.0.0.1/', false, stream_context_create(['http' => $request]));
