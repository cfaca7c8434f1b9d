<?php
/**
 * Lets a request in only while no update changes files, and after its replica has forgotten the former code.
 *
 * A request holds the lock `requests` from before it reads the state. So an updater that closes the site, and then
 * finds that lock free in each replica, is alone.
 */

namespace Haproof\Updates;

require_once __DIR__ . '/updates-state.php';

const ADOPTED = LOCAL . 'adopted'; // the state that this replica's caches agree with
const CLOSED_MAX_S = 600; // as WordPress's own maintenance mode

/** Returns false while the site is closed. */
function enter(): bool
{
    lock('requests', LOCK_SH);
    $state = read_state();
    if (is_open($state) && PHP_SAPI !== 'cli' && json_encode($state) !== @file_get_contents(ADOPTED)) {
        lock('adoption', LOCK_EX);
        $state = adopt();
        lock('adoption', LOCK_UN);
    }
    if (!is_open($state)) {
        lock('requests', LOCK_UN);
        return reopen_if_abandoned($state['updater']) && enter();
    }
    PHP_SAPI === 'cli' ? refresh_names(array_keys($state['changes'])) : refresh_real_paths();
    // WordPress fails if the file seems to exist and is gone. The attempt to open it corrects the NFS client's cache.
    file_exists(MAINTENANCE_FILE) && @fopen(MAINTENANCE_FILE, 'r');
    clearstatcache();
    return true;
}

/** The updater's own requests pass: WordPress tests the new code with one, and upgrades the database with another. */
function is_open(array $state): bool
{
    return !isset($state['updater']) || hash_equals($state['updater']['token'], $_SERVER['HTTP_X_UPDATE_TOKEN'] ?? '');
}

/** Registers the replica, and drops the changed files from its caches. Returns the state after the registration. */
function adopt(): array
{
    @mkdir(REPLICAS, 0755, true);
    @fopen(SHARED . '/state', 'c');
    @fopen(REPLICAS . '/' . getenv('HAPROOF_ADDRESS'), 'c');
    [$state, $adopted] = [read_state(), (string) @file_get_contents(ADOPTED)];
    if (is_open($state) && json_encode($state) !== $adopted) {
        $paths = array_keys(array_diff_assoc($state['changes'], json_decode($adopted, true)['changes'] ?? []));
        refresh_names($paths);
        clearstatcache(true);
        $paths && forget_scripts($paths);
        @file_put_contents(ADOPTED, json_encode($state));
    }
    return $state;
}

/** An NFS client follows a name to the renamed folder for up to a minute, unless a program lists the parent. */
function refresh_names(array $paths): void
{
    foreach (array_unique(array_map('dirname', $paths)) as $parent) {
        @scandir($parent);
    }
}

/** opcache_reset() would wait for the updater's request to end, and all requests would compile all files meanwhile. */
function forget_scripts(array $paths): void
{
    $scripts = function_exists('opcache_get_status') ? opcache_get_status()['scripts'] ?? [] : [];
    $period = ini_set('opcache.revalidate_freq', '0');
    foreach (array_keys($scripts) as $script) {
        if (array_filter($paths, fn($path) => str_starts_with("$script/", "$path/"))) {
            @fopen($script, 'r'); // the NFS client learns whether the file is gone
            // PHP 8.2 cannot invalidate a deleted file, but drops it at the attempt to compile it.
            opcache_invalidate($script, true) || @opcache_compile_file($script);
        }
    }
    ini_set('opcache.revalidate_freq', (string) $period);
    error_clear_last();
}

/** Each process of Apache has its own cache of paths. */
function refresh_real_paths(): void
{
    $last_expiry = (int) @filemtime(ADOPTED) + (int) ini_get('realpath_cache_ttl');
    $expiries = time() <= $last_expiry ? array_column(realpath_cache_get(), 'expires') : [];
    if ($expiries && min($expiries) <= $last_expiry) {
        clearstatcache(true);
    }
}

/** Opens the site if the updater has died or its worker is lost. Only one request of a replica waits for that. */
function reopen_if_abandoned(array $updater): bool
{
    if (!lock('inquiry', LOCK_EX | LOCK_NB)) {
        return false;
    }
    $is_alive = time() - $updater['since'] < CLOSED_MAX_S
        && array_filter(ask_replicas([$updater['address']], 'updater'));
    $state = read_state();
    $is_abandoned = !$is_alive && ($state['updater'] ?? null) === $updater;
    if ($is_abandoned) {
        error_log('haproof: an update was interrupted; check ' . implode(', ', $updater['paths']));
        array_map(__NAMESPACE__ . '\restore_backup', $updater['paths']);
        @unlink(MAINTENANCE_FILE);
        unset($state['updater']);
    }
    $is_reopened = $is_abandoned && write_state(stamp($state, $updater['paths']));
    lock('inquiry', LOCK_UN);
    return $is_reopened;
}

/** WordPress moves the former folder aside, and then the new one in. A rename replaces only an empty folder. */
function restore_backup(string $path): void
{
    $backup = dirname($path, 2) . '/upgrade-temp-backup/' . basename(dirname($path)) . '/' . basename($path);
    refresh_names([$path, $backup]);
    is_dir($backup) && @rename($backup, $path);
}

/** The page of wp_maintenance(), without the files of WordPress, which may be half written. */
function show_maintenance_page(): void
{
    http_response_code(503);
    header('Retry-After: 10');
    header('Cache-Control: no-store');
    defined('ABSPATH') || define('ABSPATH', ROOT . '/');
    defined('WP_CONTENT_DIR') || define('WP_CONTENT_DIR', ROOT . '/wp-content');
    try {
        if (is_file(WP_CONTENT_DIR . '/maintenance.php')) {
            require WP_CONTENT_DIR . '/maintenance.php';
            return;
        }
    } catch (\Error) { // the site's own page has called a function of WordPress
    }
    echo "<!DOCTYPE html>\n<title>Maintenance</title>\n";
    echo "<p>Briefly unavailable for scheduled maintenance. Check back in a minute.</p>\n";
}

while (!enter()) {
    if (PHP_SAPI !== 'cli') {
        show_maintenance_page();
        exit;
    }
    usleep(500000);
}
