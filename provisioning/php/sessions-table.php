<?php
/** Runs statements on the table of sessions, which provisioning/actions/session_table.py creates. */

namespace Haproof\Sessions;

use function Haproof\connect;

require_once __DIR__ . '/connection.php';

const TABLE = 'haproof_sessions.sessions';
const NOW = 'UNIX_TIMESTAMP()';
/** In an UPDATE: the holder of the lock lives, and its row must not be deleted as expired. */
const BEAT = 'beat = beat + 1, expires = GREATEST(expires, ' . NOW . ' + 60)';

/** On a connection of its own: that of `$wpdb` may be missing, or in a transaction. */
final class Table
{
    // A plugin's MYSQLI_REPORT_INDEX, no privilege, no table, or too many bytes; and too many operations for NDB.
    private const LASTING_ERRORS = [0, 1044, 1045, 1049, 1114, 1142, 1146, 1153];
    private const TOO_LARGE = '/^Got (temporary )?error (233|261) /';

    private ?\mysqli $connection = null;
    /** How many attempts have failed. */
    public int $failures = 0;

    /** `$timeout_s` limits an attempt, and no attempt starts after `$patience_s`. */
    public function __construct(private int $timeout_s, private float $patience_s)
    {
    }

    /** The rows of a SELECT. */
    public function select(string $sql): array
    {
        return $this->run($sql)->fetch_all();
    }

    /** How many rows have changed. The statement must bear a repetition after it has taken effect. */
    public function change(string $sql): int
    {
        $this->run($sql);
        return $this->connection->affected_rows;
    }

    /** Each attempt has a new connection, which may reach another SQL node. Throws mysqli_sql_exception. */
    private function run(string $sql)
    {
        $until_ns = hrtime(true) + 1e9 * $this->patience_s;
        while (true) {
            try {
                $this->connection ??= connect($this->timeout_s);
                return @$this->connection->query($sql)
                    ?: throw new \mysqli_sql_exception($this->connection->error, $this->connection->errno);
            } catch (\mysqli_sql_exception $error) {
                $this->connection = null;
                $this->failures++;
                $is_lasting = in_array($error->getCode(), self::LASTING_ERRORS, true)
                    || preg_match(self::TOO_LARGE, $error->getMessage());
                if ($is_lasting || hrtime(true) >= $until_ns) {
                    throw $error;
                }
                usleep(random_int(50000, 250000));
            }
        }
    }
}
