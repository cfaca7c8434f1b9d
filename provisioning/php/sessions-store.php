<?php
/** One open session: its row, its lock, and the wait for the disks. */

namespace Haproof\Sessions;

use Haproof\Saving\Clock;
use Haproof\Saving\Seat;

use function Haproof\Saving\may_send_data;
use function Haproof\Saving\start_error;

use const Haproof\Saving\BUFFER_BYTES_MAX;
use const Haproof\Saving\UNKNOWN;

require_once __DIR__ . '/saving-responses.php';
require_once __DIR__ . '/saving-seats.php';
require_once __DIR__ . '/saving-writes.php';
require_once __DIR__ . '/sessions-lock.php';

/** Methods report their errors, and return false. No statement or message has the id of a session. */
final class Store
{
    private const ID = '/^[a-zA-Z0-9,-]{1,256}$/D'; // those that PHP's files accept
    private const DELETIONS_MAX = 1000; // ten times as many as start between two collections

    private Table $table;
    private ?Lock $lock = null;
    private string $stored = '';
    private bool $is_written = false; // since the last read
    private bool $is_after_destructors = false;
    private bool $has_buffer = false;
    private ?string $error_body = null; // what is left to send in place of the response

    /** `$folder` is `session.save_path`. As with files, each one has its own sessions. */
    public function __construct(private string $folder)
    {
        $this->table = new Table(timeout_s: 5, patience_s: 15); // outlasts the loss of an SQL node or of a data node
    }

    public function has(string $id): bool
    {
        $select = 'SELECT 1 FROM ' . TABLE . " WHERE id = X'{$this->get_key($id)}'";
        // After an error, strict mode must not replace the visitor's cookie. `read` reports the error.
        try {
            return preg_match(self::ID, $id) && ($this->table->select($select) || $this->read_file($id) !== null);
        } catch (\mysqli_sql_exception) {
            return $id === session_id();
        }
    }

    /** `session_reset` reads again, with the lock. */
    public function read(string $id): string|false
    {
        return preg_match(self::ID, $id) ? $this->attempt(function () use ($id): string {
            $this->hold_output();
            $this->lock ??= new Lock($this->table, $this->get_key($id));
            $this->lock->acquire(fn() => $this->read_file($id) ?? '');
            $rows = $this->table->select('SELECT data FROM ' . TABLE . " WHERE {$this->lock->is_held}");
            return $this->stored = $rows[0][0] ?? self::fail_without_lock();
        }) : false;
    }

    public function write(string $data): bool
    {
        if ($this->is_written && $data === $this->stored) {
            return true;
        }
        return $this->is_written = $this->lock && $this->attempt(function () use ($data): bool {
            $is_changed = $data !== $this->stored;
            $values = 'beat = beat + 1, expires = ' . NOW . ' + ' . (int) ini_get('session.gc_maxlifetime');
            $values .= $is_changed ? ", data = X'" . bin2hex($data) . "'" : '';
            $update = 'UPDATE ' . TABLE . " SET $values WHERE {$this->lock->is_held}";
            // A request that has changed nothing loses nothing with its lock.
            $write = fn() => $this->table->change($update) || !$is_changed || self::fail_without_lock();
            $is_changed && may_send_data() ? $this->save($write) : $write();
            $this->stored = $data;
            return true;
        });
    }

    /** Writes the session while the response can still wait for it. Later changes get a second write. */
    public function write_early(): void
    {
        try {
            $data = session_status() === PHP_SESSION_ACTIVE ? @session_encode() : false;
        } catch (\Throwable) {
            $data = false; // PHP meets the same error when it writes
        }
        if ($data !== false || ($_SESSION ?? null) === []) { // PHP encodes no empty session
            $this->write((string) $data);
        }
        $this->is_after_destructors = true;
    }

    /** A logout counts even without the lock. */
    public function destroy(string $id): bool
    {
        return $this->attempt(function () use ($id): bool {
            preg_match(self::ID, $id) && @unlink("$this->folder/sess_$id");
            $this->save(fn() => $this->table->change('DELETE FROM ' . TABLE . " WHERE id = X'{$this->get_key($id)}'"));
            return true;
        });
    }

    public function release(): void
    {
        try {
            $this->lock?->release();
        } catch (\mysqli_sql_exception $error) {
            error_log("haproof: the next request waits some seconds for a PHP session: {$error->getMessage()}");
        }
        $this->lock = null;
        if ($this->has_buffer && ob_get_level() === 1 && $this->error_body === null) {
            ob_end_flush();
        }
    }

    /** One row in each statement: each part of its data counts towards NDB's limit of operations. */
    public function delete_expired(int $lifetime_s): int|false
    {
        $count = 0;
        foreach (preg_grep('/^sess_/', @scandir("$this->folder/") ?: []) as $name) {
            $path = "$this->folder/$name";
            if ($count < self::DELETIONS_MAX && @filemtime($path) < time() - $lifetime_s) {
                $count += (int) @unlink($path);
            }
        }
        $expired = TABLE . ' WHERE expires < ' . NOW;
        try {
            foreach ($this->table->select("SELECT HEX(id) FROM $expired LIMIT " . self::DELETIONS_MAX) as [$key]) {
                $count += $this->table->change("DELETE FROM $expired AND id = X'$key'");
            }
        } catch (\mysqli_sql_exception $error) {
            error_log("haproof: expired PHP sessions were not deleted: {$error->getMessage()}");
            return false;
        }
        return $count;
    }

    private function get_key(string $id): string
    {
        return hash('sha256', rtrim($this->folder, '/') . "/$id");
    }

    /** A session that began as a file goes on, whoever owns the file. The file stays until it expires. */
    private function read_file(string $id): ?string
    {
        $path = "$this->folder/sess_$id";
        $is_current = is_file($path) && filemtime($path) >= time() - (int) ini_get('session.gc_maxlifetime');
        return $is_current && ($data = @file_get_contents($path)) !== false ? $data : null;
    }

    /** Makes a change that must be on disk before the response. With WordPress, one wait covers all its writes. */
    private function save(callable $change): void
    {
        if ($this->has_gate()) {
            do_action('haproof_before_write');
            $change();
            return;
        }
        require_once __DIR__ . '/saving-clock.php';
        $clock = new Clock(Seat::PATIENCE_S);
        $clock->start(true);
        $change();
        $clock->wait_until_saved() || throw new \RuntimeException($clock->problem);
    }

    /** A script without WordPress must not confirm a form before its session is written. */
    private function hold_output(): void
    {
        if (!$this->has_gate() && may_send_data() && !ob_get_level() && PHP_SAPI !== 'cli') {
            $this->has_buffer = ob_start(function (string $output, int $phase): string {
                $this->has_buffer = !($phase & PHP_OUTPUT_HANDLER_FINAL);
                if ($this->error_body !== null) {
                    [$output, $this->error_body] = [$this->error_body, ''];
                }
                return $output;
            }, BUFFER_BYTES_MAX);
        }
    }

    /** Whether saving.php holds the response back. */
    private function has_gate(): bool
    {
        return !$this->is_after_destructors && function_exists('has_action') && has_action('haproof_before_write');
    }

    /** The result of `$work`. After an error, the response must confirm nothing. */
    private function attempt(callable $work)
    {
        try {
            return $work();
        } catch (\RuntimeException $error) { // such as mysqli_sql_exception
            error_log("haproof: a PHP session has failed: {$error->getMessage()}");
        }
        $this->lock?->abandon();
        $this->lock = null;
        if ($this->has_gate()) {
            do_action('haproof_write_failed');
        } elseif (!headers_sent()) {
            $this->error_body = start_error(UNKNOWN, false);
        }
        return false;
    }

    private static function fail_without_lock(): void
    {
        throw new \RuntimeException('another request has taken its lock over');
    }
}
