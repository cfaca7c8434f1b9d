<?php
/**
 * Drops a page view whose visitor has left while it waited, so that a replica catches up after an outage.
 *
 * An address cannot tell whether it writes. So the replica drops only those that it has seen to show plain content.
 */

namespace Haproof\AbandonedViews;

use function Haproof\add_hook;
use function Haproof\add_loopback_header;
use function Haproof\Saving\asks_for_content;
use function Haproof\Saving\is_get;
use function Haproof\setting;

use const Haproof\Saving\CAMPAIGN_PARAMETERS;

require_once __DIR__ . '/hooks.php';
require_once __DIR__ . '/saving-writes.php';

const PAGES = '/dev/shm/haproof-pages'; // a hash table of digests; a page takes the slot of another
const DIGEST_BYTES = 8;
const CALM = '/dev/shm/haproof-calm'; // its time is when a request last found no queue
const LONG_WAIT_S = 1;
const SOCKET_ROW = '/: \w+:0050 \S+ (?<state>\w\w) \w+:(?<queue>\w+)(?: +\S+){4} (?<inode>[1-9]\d*) /'; // of port 80
const ESTABLISHED = '01';
const LISTENING = '0A';

/** Whether the request carries nothing but an address: no login, no session and no cart. */
function is_plain_view(): bool
{
    $is_ignored = fn($name) => array_filter(setting('ignored_cookies'), fn($pattern) => fnmatch($pattern, "$name"));
    return is_get() && ($_SERVER['SCRIPT_NAME'] ?? '') === '/index.php' && !isset($_SERVER['HTTP_X_LOOPBACK'])
        && empty($_SERVER['HTTP_AUTHORIZATION']) && !isset($_SERVER['PHP_AUTH_USER'])
        && count(array_filter(array_keys($_COOKIE), $is_ignored)) === count($_COOKIE);
}

/** Of the path and the names of the parameters, so that one search stands for all. */
function create_digest(): string
{
    $names = preg_grep(CAMPAIGN_PARAMETERS, array_keys($_GET), PREG_GREP_INVERT);
    return substr(md5(serialize([explode('?', $_SERVER['REQUEST_URI'])[0], ...$names]), true), 0, DIGEST_BYTES);
}

function locate_slot(string $digest): int
{
    return unpack('n', $digest)[1] * DIGEST_BYTES;
}

function is_known(string $digest): bool
{
    return @file_get_contents(PAGES, false, null, locate_slot($digest), DIGEST_BYTES) === $digest;
}

/** Runs when WordPress has chosen a template. Handlers of callbacks and links have exited before that. */
function remember(string $digest): void
{
    if (!is_404() && asks_for_content($GLOBALS['wp']) && $file = @fopen(PAGES, 'c')) {
        fseek($file, locate_slot($digest));
        @fwrite($file, $digest);
    }
}

/**
 * The TCP states of this process's connections from clients, and how many connections wait to be accepted.
 * The states are null without Apache's listener: the table tells nothing then.
 *
 * The inode identifies a connection. Behind a proxy, mod_remoteip can set REMOTE_PORT to 0.
 */
function read_sockets(): array
{
    $own = array_map(fn($descriptor) => @readlink($descriptor), glob('/proc/self/fd/*') ?: []);
    foreach (['tcp6', 'tcp'] as $table) { // a listener of IPv6 also has the connections of IPv4
        preg_match_all(SOCKET_ROW, (string) @file_get_contents("/proc/net/$table"), $rows, PREG_SET_ORDER);
        $rows = array_filter($rows, fn($row) => in_array("socket:[{$row['inode']}]", $own, true));
        $queues = array_column($rows, 'queue', 'state');
        if (isset($queues[LISTENING])) {
            return [array_diff(array_column($rows, 'state'), [LISTENING]), hexdec($queues[LISTENING])];
        }
    }
    return [null, 0];
}

/**
 * PHP notices a closed connection only when it writes, but the kernel's table shows it. The time to read that table
 * grows with the worker's memory, to 9 ms with 24 GiB. So a replica without a queue reads it once a second.
 *
 * A client that has closed only its sending side looks the same. It is served unless requests are piling up.
 */
function has_visitor_left(): bool
{
    $has_waited = microtime(true) - $_SERVER['REQUEST_TIME_FLOAT'] > LONG_WAIT_S;
    if (!$has_waited && @filemtime(CALM) === time()) {
        return false;
    }
    [$states, $backlog] = read_sockets();
    if (!$has_waited && !$backlog) {
        @touch(CALM, time());
        return false;
    }
    if ($states === []) { // the connection was reset, or the kernel has skipped its row while others changed
        [$states] = read_sockets();
    }
    return $states !== null && !in_array(ESTABLISHED, $states, true);
}

// WordPress closes a loopback request at once if it needs no response.
$haproof_mark = fn($request, $url) => add_loopback_header($request, $url, 'X-Loopback', '1');
add_hook('http_request_args', $haproof_mark, PHP_INT_MAX, 2);
if (PHP_SAPI === 'apache2handler' && is_plain_view()) {
    $haproof_digest = create_digest();
    if (!is_known($haproof_digest)) {
        add_hook('template_include', fn($template) => remember($haproof_digest) ?? $template, PHP_INT_MAX);
    } elseif (has_visitor_left()) {
        header('Retry-After: 1', true, 503);
        header('Cache-Control: no-store');
        exit("The site is busy. Try again.\n");
    }
}
