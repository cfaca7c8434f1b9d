<?php
/** Closes the site on all replicas while WordPress replaces code, and tells them what has changed. */

namespace Haproof\Updates;

use function Haproof\add_hook;
use function Haproof\add_loopback_header;

require_once __DIR__ . '/hooks.php';
require_once __DIR__ . '/updates-gate.php';

const DRAIN_MAX_S = 40; // Action Scheduler works for 30 s, and then pauses for 5 s
const BUSY = 'Nothing was changed, because another update or a long request is running. Try again later.';
const UNWRITABLE = 'Nothing was changed, because ' . SHARED . '/state cannot be written.';

/** The changes that one request makes. */
final class Updater
{
    private string $token = ''; // while it keeps the site closed
    private array $paths = [];
    private array $package = []; // the options of WP_Upgrader::run
    private bool $is_tested = false; // WordPress may take the update back after its test, and has no hook for that
    private bool $has_failed = false; // WordPress restores the former files in `shutdown`

    public static function start(): void
    {
        $updater = new self();
        add_hook('upgrader_package_options', fn($options) => $updater->package = $options, PHP_INT_MAX);
        // Visitors need not wait while WordPress downloads and unpacks, and nobody would end that wait after a crash.
        add_hook('upgrader_pre_download', fn($reply) => remove_own_maintenance_file() ?? $reply, PHP_INT_MIN);
        add_hook('upgrader_pre_install', fn($result) => $updater->close_for_update($result), PHP_INT_MIN);
        add_hook('upgrader_source_selection', fn($source) => $updater->close_for_source($source), PHP_INT_MAX);
        add_hook('upgrader_install_package_result', fn($result) => $updater->end_package($result), PHP_INT_MAX);
        add_hook('pre_auto_update', fn($type) => $updater->end_test($type === 'plugin'), PHP_INT_MIN);
        add_hook('automatic_updates_complete', fn() => $updater->end_test(false), PHP_INT_MIN, 0);
        add_hook('update_feedback', fn($message) => $updater->close_for_core($message), PHP_INT_MIN);
        add_hook('_core_updated_successfully', fn() => $updater->has_failed || $updater->reopen(), PHP_INT_MIN, 0);
        add_hook('delete_plugin', fn($file) => $updater->begin_deletion(locate_plugin($file), is_plugin_active($file)));
        add_hook('deleted_plugin', fn($file) => $updater->end_change(locate_plugin($file)));
        add_hook('delete_theme', fn($name) => $updater->begin_deletion(locate_theme($name), is_theme_active($name)));
        add_hook('deleted_theme', fn($name) => $updater->end_change(locate_theme($name)));
        add_hook('http_request_args', fn($request, $url) => $updater->admit_loopback($request, $url), PHP_INT_MAX, 2);
        // WordPress restores a backup at priority 10. It deletes the backup at 100, which takes long on NFS.
        add_hook('shutdown', fn() => $updater->reopen(), 50, 0);
    }

    /** Before WordPress deactivates the plugin. */
    private function close_for_update($result)
    {
        $item = $this->package['hook_extra'] ?? [];
        if (is_wp_error($result) || !(isset($item['plugin']) || isset($item['theme']))) {
            return $result;
        }
        return $this->close(isset($item['plugin']) ? locate_plugin($item['plugin']) : locate_theme($item['theme']))
            ?? $result;
    }

    /** Only the unpacked folder tells what an upload replaces. Translations are data, and need no pause. */
    private function close_for_source($source)
    {
        $is_translation = isset($this->package['hook_extra']['language_update_type']);
        if (is_wp_error($source) || $is_translation || empty($this->package['clear_destination'])) {
            return $source;
        }
        $path = untrailingslashit($this->package['destination']);
        if (in_array($path, [WP_PLUGIN_DIR, ...$GLOBALS['wp_theme_directories'] ?? []], true)) {
            $path .= '/' . basename($source);
        }
        return (file_exists($path) ? $this->close($path) : null) ?? $source;
    }

    private function end_package($result)
    {
        if (is_array($result)) {
            $this->end_change(untrailingslashit($result['destination']));
        } elseif ($this->token) {
            $this->has_failed = true;
        }
        $this->package = [];
        return $result;
    }

    private function end_test(bool $is_next_tested): void
    {
        $this->has_failed || $this->reopen();
        $this->is_tested = $is_next_tested;
    }

    /** update_core() has no hook of its own. It reports progress between writing `.maintenance` and the first copy. */
    private function close_for_core($message)
    {
        $callers = array_column(debug_backtrace(DEBUG_BACKTRACE_IGNORE_ARGS), 'function');
        if (in_array('update_core', $callers, true) && has_own_maintenance_file() && $error = $this->close(ROOT)) {
            remove_own_maintenance_file();
            \WP_Upgrader::release_lock('core_updater');
            wp_die($error);
        }
        return $message;
    }

    /** Requests that began before the deactivation may still run the code. */
    private function begin_deletion(string $path, bool $is_active): void
    {
        if ($error = $this->close($path)) {
            wp_die($error);
        }
        $is_active || $this->end_change($path);
    }

    private function end_change(string $path): void
    {
        if (!$this->token) {
            write_state(stamp(read_state(), [$path]));
            return;
        }
        $this->paths[] = $path;
        $this->is_tested || $this->has_failed || $this->reopen();
    }

    /** The replica that gets the request loads the files as they are now. */
    private function admit_loopback(array $request, $url): array
    {
        $admitted = $this->token ? add_loopback_header($request, $url, 'X-Update-Token', $this->token) : $request;
        if ($admitted !== $request) {
            write_state(stamp(read_state(), $this->paths));
        }
        return $admitted;
    }

    /** Returns when no other request runs on any replica, or else with the reason why no file may change. */
    private function close(string $path): ?\WP_Error
    {
        if (in_array($path, $this->paths, true)) {
            return null;
        }
        if (!$this->token) {
            ignore_user_abort(true);
            remove_lost_replicas();
            lock('updater', LOCK_SH);
            $this->token = bin2hex(random_bytes(16));
            register_shutdown_function(fn() => $this->reopen()); // if `shutdown` does not run to its end
        }
        $this->paths = array_values(array_unique([...$this->paths, $path, realpath($path) ?: $path]));
        $state = read_state();
        if (isset($state['updater']) && !$this->owns($state)) {
            return $this->give_up(BUSY);
        }
        $state['updater'] = [
            'address' => getenv('HAPROOF_ADDRESS'), 'token' => $this->token, 'paths' => $this->paths, 'since' => time(),
        ];
        if (!write_state($state)) {
            return $this->give_up(UNWRITABLE);
        }
        // Of two updaters, each writes before it unlocks. So both read the same winner after their wait.
        lock('requests', LOCK_UN);
        return wait_for_requests() && $this->owns(read_state()) ? null : $this->give_up(BUSY);
    }

    private function give_up(string $reason): \WP_Error
    {
        $this->has_failed || $this->reopen();
        return new \WP_Error('haproof_not_updated', $reason);
    }

    private function owns(array $state): bool
    {
        return ($state['updater']['token'] ?? null) === $this->token;
    }

    private function reopen(): void
    {
        if (!$this->token) {
            return;
        }
        lock('requests', LOCK_SH);
        $state = stamp(read_state(), $this->paths);
        if ($this->owns($state)) {
            remove_own_maintenance_file();
            unset($state['updater']);
        }
        write_state($state);
        lock('updater', LOCK_UN);
        [$this->token, $this->paths, $this->has_failed] = ['', [], false];
    }
}

function locate_plugin(string $file): string
{
    return WP_PLUGIN_DIR . '/' . explode('/', $file)[0];
}

function locate_theme(string $name): string
{
    return get_theme_root($name) . "/$name";
}

function is_theme_active(string $name): bool
{
    return in_array($name, [get_stylesheet(), get_template()], true);
}

/** Whether WordPress has switched maintenance mode on during this request. An owner may have done that before. */
function has_own_maintenance_file(): bool
{
    return preg_match('/= (\d+);/', (string) @file_get_contents(MAINTENANCE_FILE), $since)
        && $since[1] >= $_SERVER['REQUEST_TIME'];
}

function remove_own_maintenance_file(): void
{
    has_own_maintenance_file() && @unlink(MAINTENANCE_FILE);
}

function list_replicas(): array
{
    return array_filter(@scandir(REPLICAS) ?: [], fn($name) => filter_var($name, FILTER_VALIDATE_IP));
}

/** While the site is still open. A replica that is back registers again before it serves the next request. */
function remove_lost_replicas(): void
{
    $addresses = list_replicas();
    foreach (array_diff($addresses, array_keys(ask_replicas($addresses, 'requests'))) as $address) {
        @unlink(REPLICAS . "/$address");
    }
}

/** Whether all requests have ended in time. */
function wait_for_requests(): bool
{
    [$busy, $deadline] = [list_replicas(), time() + DRAIN_MAX_S];
    while (($busy = array_keys(array_filter(ask_replicas($busy, 'requests')))) && time() < $deadline) {
        usleep(100000);
    }
    return !$busy;
}

Updater::start();
