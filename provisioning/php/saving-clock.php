<?php
/**
 * Waits until NDB has a request's writes on disk, by the same rule as provisioning/durability/clock.py.
 *
 * What was committed in the global checkpoint n is on disk as soon as any commit gets the index n + 2, unless the
 * cluster has restarted in between. NDB keeps the clock's table in memory only, so a row's random `life` lasts until
 * such a restart, and is the same on all SQL nodes.
 */

namespace Haproof\Saving;

use function Haproof\connect;

require_once __DIR__ . '/connection.php';

/** On a connection of its own: that of `$wpdb` may be in a transaction, and is gone before PHP closes buffers. */
final class Clock
{
    private const TABLE = 'haproof_clock.ticks';
    private const SLOTS = 256; // rows, so that writers seldom wait for each other's locks
    private const NO_TABLE = [1044, 1049, 1142, 1146]; // or no privilege for it
    private const INTERVAL_MIN_S = 0.2; // of checkpoints; the second next one cannot start sooner
    private const POLL_S = 0.015;
    private const POLL_MAX_S = 0.2;
    private const TIMEOUT_S = 5; // of one attempt; the next one may reach another SQL node

    private ?\mysqli $connection = null;
    private int $slot;
    private ?int $life = null;
    private bool $has_ndb = true;
    /** Why the last call has failed. */
    public string $problem = '';

    public function __construct(private float $limit_s)
    {
    }

    /** Call it before the first write. Without `$may_retry`, it makes one attempt. */
    public function start(bool $may_retry): void
    {
        $this->slot = random_int(0, self::SLOTS - 1);
        $this->repeat(fn() => $this->read_life(), $may_retry ? $this->limit_s : 0);
    }

    /** Whether all that was committed since `start` is on disk. False means unknown. */
    public function wait_until_saved(): bool
    {
        // The wait.
        if ($this->life === null) {
            return !$this->has_ndb;
        }
        $first = 0;
        return $this->repeat(function () use (&$first): ?bool {
            $index = $this->read_checkpoint();
            if ($index === null) {
                $this->problem = 'the cluster has restarted';
                return false;
            }
            if ($first && $index >= $first + 2) {
                return true;
            }
            if (!$first) {
                $first = $index;
                usleep((int) (1e6 * (self::INTERVAL_MIN_S - self::POLL_S)));
            }
            $this->problem = 'NDB completes no checkpoint';
            return null;
        }, $this->limit_s);
    }

    /** The first result of `$attempt` that is not null; false if there is none in time. */
    private function repeat(callable $attempt, float $limit_s): bool
    {
        [$started_ns, $seat] = [hrtime(true), new Seat()];
        while (true) {
            try {
                if (($result = $attempt()) !== null) {
                    return $result;
                }
            } catch (\mysqli_sql_exception $error) {
                [$this->connection, $this->problem] = [null, $error->getMessage()];
            }
            $waited_s = (hrtime(true) - $started_ns) / 1e9;
            if ($waited_s >= $limit_s) {
                return false;
            }
            if (!$seat->allows($waited_s)) {
                $this->problem .= ', and too many requests wait';
                return false;
            }
            usleep((int) (1e6 * min(max(self::POLL_S, $waited_s / 25), self::POLL_MAX_S)));
        }
    }

    private function read_life(): ?bool
    {
        $select = 'SELECT life FROM ' . self::TABLE . " WHERE slot = $this->slot";
        try {
            if (!$row = $this->run($select)->fetch_row()) {
                $life = random_int(0, PHP_INT_MAX);
                $this->run('INSERT IGNORE INTO ' . self::TABLE . " VALUES ($this->slot, $life, 0)");
                $row = $this->run($select)->fetch_row();
            }
        } catch (\mysqli_sql_exception $error) {
            if (!in_array($error->getCode(), self::NO_TABLE, true)) {
                throw $error;
            }
            // A backup is also restored to a server without NDB, to test it. InnoDB confirms from disk.
            $engines = "SELECT 1 FROM information_schema.engines WHERE engine = 'ndbcluster' AND support <> 'NO'";
            $this->has_ndb = (bool) $this->run($engines)->fetch_row();
            $this->problem = $error->getMessage() . '; run `haproof build`';
            return false;
        }
        $this->life = $row ? (int) $row[0] : null;
        return $row ? true : null;
    }

    /** The current index; null after a restart. Only a commit that changes a row gets an index. */
    private function read_checkpoint(): ?int
    {
        $this->run('UPDATE ' . self::TABLE . " SET tick = tick + 1 WHERE slot = $this->slot AND life = $this->life");
        if ($this->connection->affected_rows !== 1) {
            return null;
        }
        $row = $this->run("SHOW SESSION STATUS LIKE 'Ndb_last_commit_epoch_session'")->fetch_row();
        return (int) ($row[1] ?? 0) >> 32;
    }

    /** Throws mysqli_sql_exception, whichever mode of reporting WordPress or a plugin has chosen. */
    private function run(string $sql)
    {
        $this->connection ??= connect(self::TIMEOUT_S);
        if (!$result = @$this->connection->query($sql)) {
            throw new \mysqli_sql_exception($this->connection->error, $this->connection->errno);
        }
        return $result;
    }
}
