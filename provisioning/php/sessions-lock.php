<?php
/**
 * Gives a session to one request at a time, however long that runs, and ends the lock of a lost worker within seconds.
 *
 * A lock of MySQL would last as long as the lost worker's connection, and would end with an SQL node. So the lock is a
 * value in the session's row. PHP cannot renew it while a plugin runs: the request locks a local file, and
 * sessions-keeper.php counts up the `beat` of each row with such a file. No clock of another machine is read.
 */

namespace Haproof\Sessions;

require_once __DIR__ . '/sessions-table.php';

/** Methods throw mysqli_sql_exception. */
final class Lock
{
    public const BEAT_S = 1;
    private const SILENCE_S = 4; // then the holder counts as lost
    private const POLL_MIN_S = 0.005;
    private const POLL_MAX_S = 0.1;

    /** The condition for the row, as long as this lock has it. */
    public string $is_held;
    private int $holder;
    private string $path;
    private $file;

    /** `$key` is the row's id, in hex. */
    public function __construct(private Table $table, private string $key)
    {
        $this->holder = random_int(1, PHP_INT_MAX);
        $this->is_held = self::select_held($key, $this->holder);
        $this->path = self::get_prefix() . "$key-$this->holder";
        $this->file = @fopen($this->path, 'ce');
        $this->file && flock($this->file, LOCK_EX);
    }

    /** Waits for as long as another holder lives. `$create` returns the data of a session that has no row yet. */
    public function acquire(callable $create): void
    {
        // With FOR UPDATE, it waits for a beat that a lost data node holds up.
        $select = 'SELECT holder, beat FROM ' . TABLE . " WHERE id = X'$this->key' FOR UPDATE";
        [$last, $silence_s, $pause_s] = [null, 0, self::POLL_MIN_S];
        while (true) {
            $row = $this->table->select($select)[0] ?? null;
            [$holder, $beat] = array_map('intval', $row ?? [0, 0]);
            // Only pauses count, and an error starts the count again: the holder may not reach the database either.
            $state = [$holder, $beat, $this->table->failures];
            [$silence_s, $last] = [$state === $last ? $silence_s + $pause_s : 0, $state];
            if ($holder === $this->holder) {
                return;
            } elseif (!$row) {
                $values = "X'$this->key', $this->holder, 0, " . NOW . " + 60, X'" . bin2hex($create()) . "'";
                $this->table->change('INSERT INTO ' . TABLE . " VALUES ($values) ON DUPLICATE KEY UPDATE id = id");
            } elseif (!$holder || $silence_s >= self::SILENCE_S) {
                $unchanged = self::select_held($this->key, $holder) . " AND beat = $beat";
                $this->table->change('UPDATE ' . TABLE . " SET holder = $this->holder, " . BEAT . " WHERE $unchanged");
            } else {
                usleep((int) (1e6 * $pause_s = min(1.5 * $pause_s, self::POLL_MAX_S)));
            }
        }
    }

    /** Ends the beats, after which the lock ends by itself. */
    public function abandon(): void
    {
        $this->file = null;
        @unlink($this->path);
    }

    public function release(): void
    {
        $this->abandon();
        $this->table->change('UPDATE ' . TABLE . " SET holder = 0 WHERE $this->is_held");
    }

    /** One beat for each lock of this replica whose process lives. */
    public static function renew_all(Table $table): void
    {
        clearstatcache();
        foreach (glob(self::get_prefix() . '*') as $path) {
            if (!preg_match('/-([0-9a-f]{64})-(\d+)$/D', $path, $name) || !$file = @fopen($path, 'r')) {
                continue;
            }
            if (!flock($file, LOCK_SH | LOCK_NB)) {
                $is_held = self::select_held($name[1], (int) $name[2]);
                $table->change('UPDATE ' . TABLE . ' SET ' . BEAT . " WHERE $is_held");
            } elseif (fstat($file)['mtime'] < time() - 60) { // a newer one may be about to be locked
                @unlink($path);
            }
            fclose($file);
        }
    }

    private static function select_held(string $key, int $holder): string
    {
        return "id = X'$key' AND holder = $holder";
    }

    private static function get_prefix(): string
    {
        return sys_get_temp_dir() . '/haproof-session-';
    }
}
