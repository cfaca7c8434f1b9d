<?php
/**
 * What replicas share about updates: one file on the volume, and locks in each replica that the others can ask for.
 *
 * No lock is on the volume, because a lost worker would keep it.
 */

namespace Haproof\Updates;

const ROOT = '/var/www/html';
const SHARED = ROOT . '/.haproof-updates';
const REPLICAS = SHARED . '/replicas'; // has an empty file for each address
const MAINTENANCE_FILE = ROOT . '/.maintenance'; // WordPress's own
const LOCAL = '/dev/shm/haproof-'; // a full disk does not matter there
const CONNECT_MS = 3500; // TCP sends its third attempt after 3 s
const RESPONSE_MS = 5000;

/**
 * `changes` has a random stamp for each path that an update has changed. While the site is closed, `updater` has the
 * `address` of the replica that changes files, its `token`, its `paths`, and `since` when it does so.
 */
function read_state(): array
{
    // An NFS client asks the server when it opens a file. A read that meets a write is repeated.
    for ($tries = 0; $tries < 3 && ($text = @file_get_contents(SHARED . '/state')); $tries++) {
        if (is_array($state = json_decode($text, true))) {
            return $state;
        }
    }
    return ['changes' => []];
}

/** In place, because NFS clients cache which file a name refers to. Readers never find the file empty. */
function write_state(array $state): bool
{
    $file = @fopen(SHARED . '/state', 'c');
    $text = json_encode($state, JSON_INVALID_UTF8_SUBSTITUTE);
    return $file && @fwrite($file, str_pad($text, fstat($file)['size'])) >= strlen($text);
}

/** The state that makes each replica forget what it has cached of the paths. */
function stamp(array $state, array $paths): array
{
    $state['changes'] = array_fill_keys($paths, bin2hex(random_bytes(4))) + $state['changes'];
    return $state;
}

/** Locks or unlocks a file of this replica. A lock ends with the request at the latest. */
function lock(string $name, int $operation): bool
{
    static $files = [];
    // A command of root may have created the file.
    $files[$name] ??= @fopen(LOCAL . "$name.lock", 're') ?: @fopen(LOCAL . "$name.lock", 'ce');
    return $files[$name] && flock($files[$name], $operation);
}

/** For each replica that can be reached, whether it may hold the lock. updates-locks.php responds. */
function ask_replicas(array $addresses, string $lock): array
{
    [$all, $requests, $answers] = [curl_multi_init(), [], []];
    foreach ($addresses as $address) {
        $requests[$address] = curl_init("http://$address/haproof-locks?$lock");
        curl_setopt_array($requests[$address], [
            CURLOPT_HTTPHEADER => ['Host: replica.invalid'],
            CURLOPT_PROXY => '',
            CURLOPT_RETURNTRANSFER => true,
            CURLOPT_CONNECTTIMEOUT_MS => CONNECT_MS,
            CURLOPT_TIMEOUT_MS => RESPONSE_MS,
        ]);
        curl_multi_add_handle($all, $requests[$address]);
    }
    while (curl_multi_exec($all, $running) === CURLM_OK && $running) {
        curl_multi_select($all, 0.1);
    }
    foreach ($requests as $address => $request) {
        if (curl_getinfo($request, CURLINFO_REQUEST_SIZE)) { // a replica that is silent after that is busy
            $answers[$address] = in_array(curl_getinfo($request, CURLINFO_RESPONSE_CODE), [0, 423], true);
        }
    }
    return $answers;
}
