<?php
/** Repeats statements that NDB has rolled back and InnoDB would have run, and reports those that still fail. */

namespace Haproof\Ndb;

/** WordPress's class for the database. All its methods for queries end in `query`. */
class RetryingDatabase extends \wpdb
{
    // After these errors NDB has rolled the transaction back: lock wait, deadlock, and its class “temporary error”.
    // A lost connection, an unknown result (1296) and a failed commit (1180) are not among them.
    private const ROLLED_BACK = [1205, 1213, 1297];
    // NDB's own codes for a transaction with more operations than its limit or its memory allows.
    private const TOO_LARGE = '/^Got (temporary )?error (233|261|921) /';
    // For a whole request, so that requests do not pile up while the cluster is in trouble.
    private const RETRY_TIME_MAX_S = 10;
    private const BATCH_ROWS = 1000;
    private const CLAIMS_MAX = 10; // attempts of a runner of Action Scheduler, while others take the jobs first
    private const LASTING_STATE = 'XA|LOCK|CALL|CREATE TEMPORARY|SET\b.*\b(?:ndb_\w+|transaction_allow_batching)';
    // These methods only ask whether there is a handle, or for its last error. The first runs in `shutdown`.
    private const HANDLE_READERS = [
        'Automattic\WooCommerce\Internal\BatchProcessing\BatchProcessingController::run_scheduler_lookup',
        'Automattic\WooCommerce\Internal\Utilities\DatabaseTransaction::check_last_error',
    ];

    /** False once the session may have a state that a rollback does not restore, or that this class cannot follow. */
    private bool $is_session_known = true;
    private float $retry_time_s = 0;
    private float $last_retry_s = 0;

    /** An object with the connection and the settings of `$original`. */
    public static function take_over(\wpdb $original): self
    {
        $database = (new \ReflectionClass(self::class))->newInstanceWithoutConstructor();
        $copy = static function () use ($original, $database): void {
            foreach (get_object_vars($original) as $name => $value) {
                $database->$name = $value;
            }
        };
        $copy->bindTo(null, \wpdb::class)(); // also its private properties
        Transaction::of($database)->sees_all_statements = true;
        return $database;
    }

    /** With the handle, a plugin can start a transaction without `query`. */
    public function __get($name)
    {
        if ($name === 'dbh' && !self::is_handle_reader(debug_backtrace(DEBUG_BACKTRACE_IGNORE_ARGS, 2)[1] ?? [])) {
            do_action('haproof_database_handle');
            $this->is_session_known = Transaction::of($this)->sees_all_statements = false;
        }
        return parent::__get($name);
    }

    private static function is_handle_reader(array $caller): bool
    {
        return isset($caller['class']) && in_array("$caller[class]::$caller[function]", self::HANDLE_READERS, true);
    }

    /** A connection that is lost during a transaction fails the statement. WordPress would end the request. */
    public function check_connection($allow_bail = true)
    {
        $is_connected = parent::check_connection($allow_bail && $this->reconnect_retries);
        if (!$is_connected && !$this->reconnect_retries) {
            $this->print_error($this->last_error = 'Lost connection to the database during a transaction');
        }
        return $is_connected;
    }

    public function query($query)
    {
        $check = $this->check_current_query;
        $claims = self::CLAIMS_MAX;
        do {
            $result = parent::query($query);
        } while ($result === 0 && --$claims && has_jobs_left($this, (string) $this->last_query));
        if ($result === false && $this->last_error) {
            $result = $this->recover($query, function (string $sql) use ($check) {
                $this->check_current_query = $check;
                return parent::query($sql);
            });
        }
        $this->is_session_known = $this->is_session_known && !starts_with((string) $query, self::LASTING_STATE);
        return $result;
    }

    /** Whether the statement is a transaction of its own, and has no effect that outlasts a rollback. */
    private function is_repeatable(string $sql): bool
    {
        return $this->is_session_known
            && !Transaction::of($this)->is_open()
            && starts_with($sql, 'SELECT|INSERT|UPDATE|DELETE|REPLACE')
            && !preg_match('/@\w+\s*:=|_LOCK\s*\(/i', $sql);
    }

    /** Zero if WordPress itself has refused the last statement. */
    private function read_error_number(): int
    {
        return $this->dbh instanceof \mysqli && $this->dbh->error === $this->last_error ? $this->dbh->errno : 0;
    }

    /** @param callable $run runs a statement once, and returns what `query` does */
    private function recover(string $sql, callable $run)
    {
        $result = false;
        if ($this->is_repeatable($sql)) {
            $result = $this->retry($sql, $run);
            if ($result === false && preg_match(self::TOO_LARGE, $this->last_error) && is_plain_delete($sql)) {
                $result = $this->delete_in_batches(rtrim($sql, "; \t\r\n"), $run);
            }
        }
        if ($result === false) {
            $this->report_error();
        }
        return $result;
    }

    /** Repeats the statement that has just failed, as long as its error allows that. */
    private function retry(string $sql, callable $run)
    {
        $result = false;
        while (
            $result === false
            && in_array($this->read_error_number(), self::ROLLED_BACK, true)
            && !preg_match(self::TOO_LARGE, $this->last_error)
            && $this->retry_time_s + $this->last_retry_s < self::RETRY_TIME_MAX_S // a wait for a lock takes long
        ) {
            $started_s = microtime(true);
            usleep(random_int(50000, 250000)); // at random, or two statements in a deadlock would meet again
            $result = $run($sql);
            $this->last_retry_s = microtime(true) - $started_s;
            $this->retry_time_s += $this->last_retry_s;
        }
        return $result;
    }

    private function delete_in_batches(string $sql, callable $run)
    {
        [$limit, $total] = [self::BATCH_ROWS, 0];
        while ($limit) {
            $batch = "$sql\nLIMIT $limit";
            $count = $run($batch);
            $count = $count === false ? $this->retry($batch, $run) : $count;
            if ($count === false) {
                // Each part of a long text is an operation.
                $limit = preg_match(self::TOO_LARGE, $this->last_error) ? intdiv($limit, 10) : 0;
                continue;
            }
            $total += $count;
            if ($count < $limit) {
                return $this->rows_affected = $total;
            }
        }
        return false;
    }

    private function report_error(): void
    {
        $number = $this->read_error_number();
        if (preg_match(self::TOO_LARGE, $this->last_error)) {
            report('error', 'a statement has failed because it changes too many rows at once: raise '
                . 'MaxNoOfConcurrentOperations and SharedGlobalMemory in ndb.parameters');
        } elseif ($number === 1205 && Transaction::of($this)->is_open()) {
            report('error', 'a transaction has waited too long for a lock, and NDB has rolled all of it back: raise '
                . 'TransactionDeadlockDetectionTimeout in ndb.parameters');
        } elseif ($number === 1005) {
            report('error', "$this->last_error The cluster may be at a limit: raise MaxNoOfTables, "
                . 'MaxNoOfOrderedIndexes and MaxNoOfAttributes in ndb.parameters');
        }
    }
}

/** Whether batches delete the same rows: the statement has one table, no limit, and no condition on other rows. */
function is_plain_delete(string $sql): bool
{
    $code = preg_replace('/' . STRING . '|`[^`]*+`/s', ' x ', $sql);
    return $code !== null
        && preg_match('/^\s*DELETE\s+FROM\s/i', $code)
        && !preg_match('~\b(SELECT|TABLE|USING|LIMIT|RAND)\b|/\*|--\s|#~i', $code);
}
