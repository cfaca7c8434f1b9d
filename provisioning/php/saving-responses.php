<?php
/** How much of a response is held back, and what replaces it if its writes are not saved. */

namespace Haproof\Saving;

const UNKNOWN = 'Your change may not have been saved. Check before you send it again.';
const REFUSED = 'Your change was not saved, because the database is slow. Send it again in a minute.';
const BUFFER_BYTES_MAX = 2 ** 20;

/** Replaces all headers, such as a redirect and cookies, and returns the body. Editors show the message of JSON. */
function start_error(string $message, bool $is_json): string
{
    header_remove();
    header('HTTP/1.1 503 Service Unavailable');
    header('Cache-Control: no-store');
    header('Content-Type: ' . ($is_json ? 'application/json' : 'text/plain') . '; charset=UTF-8');
    $error = ['code' => 'haproof_not_saved', 'message' => $message, 'data' => ['status' => 503]];
    return $is_json ? json_encode($error) : "$message\n";
}
