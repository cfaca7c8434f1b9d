<?php
/**
 * Keeps each transaction whole or absent.
 *
 * NDB cannot undo a single statement. If one fails, the server rolls the whole transaction back, and would commit each
 * later statement by itself. WordPress's silent reconnect has the same effect.
 */

namespace Haproof\Ndb;

/**
 * The transaction of one `wpdb`. It needs only the filter `query`, so it also works with the owner's own db.php.
 *
 * The server says whether a transaction is open. The text of a statement only says what the statement is for.
 */
final class Transaction
{
    // The first match is a statement's kind. Any other statement may write, and may start or end a transaction.
    private const KINDS = [
        'write' => 'INSERT|UPDATE|DELETE|REPLACE|(?:CREATE|DROP) TEMPORARY|WITH\b.*\b(?:UPDATE|DELETE)'
            . '|(?:SELECT|WITH)\b.*\b(?:FOR (?:UPDATE|SHARE)|LOCK IN SHARE)',
        'autocommit' => 'SET\b.*\bautocommit',
        'read' => 'SELECT|WITH|SHOW|DESC|DESCRIBE|EXPLAIN|DO|SET|USE',
        'begin' => 'BEGIN|START TRANSACTION|ROLLBACK (?:WORK )?AND CHAIN',
        'partial rollback' => 'ROLLBACK (?:WORK )?TO',
        'chain' => 'COMMIT (?:WORK )?AND CHAIN',
        'commit' => 'COMMIT',
        'rollback' => 'ROLLBACK',
        'unlock' => 'UNLOCK',
        'implicit commit' => 'CREATE|ALTER|DROP|RENAME|TRUNCATE|LOCK|ANALYZE|CHECK|OPTIMIZE|REPAIR',
    ];
    // Classes of SQLSTATE for a mistake in a statement or in its values, which InnoDB reports too.
    private const MISTAKES = ['21', '22', '23', '42'];
    private const IS_IN_PROGRESS = 1568; // ER_CANT_CHANGE_TX_CHARACTERISTICS
    // These read the outcome of the statement before them, so no other statement may run in between.
    private const READS_OUTCOME = '/\b(ROW_COUNT|FOUND_ROWS)\s*\(|\b(WARNINGS|warning_count)\b/i';
    // It ends like MySQL's message for a deadlock. WooCommerce takes a COMMIT with any other error for a success.
    private const REFUSAL = 'the database has rolled this transaction back, and none of it is stored; '
        . 'try restarting transaction';

    /** @var array[] a weak reference to each `wpdb` with its transaction, by the object's id */
    private static array $all = [];

    /** False if a plugin may have used the connection without `query`. */
    public bool $sees_all_statements = false;
    private bool $is_active = false;
    private bool $is_autocommit = true;
    /** The transaction is rolled back, and the plugin has not ended it yet. */
    private bool $is_aborted = false;
    /** The plugin has started the transaction without `query`, and will end it that way. */
    private bool $is_on_handle = false;
    private bool $has_commit_failed = false;
    private string $last_kind = 'read';
    private ?\WeakReference $handle = null;
    private ?int $reconnect_retries = null;

    public static function of(object $database): self
    {
        $entry = &self::$all[spl_object_id($database)];
        if (!$entry || $entry[0]->get() !== $database) {
            $entry = [\WeakReference::create($database), new self()];
        }
        return $entry[1];
    }

    /** Whether the plugin takes the statement that was admitted last for a part of a transaction. */
    public function is_open(): bool
    {
        return $this->is_active || !$this->is_autocommit || $this->is_aborted;
    }

    /** The statement to send: `$sql`, or one that fails if `$sql` would add to a transaction that is rolled back. */
    public function admit(object $database, string $sql): string
    {
        $handle = get_handle($database);
        if (!$handle && !$this->handle) {
            return $sql;
        }
        $this->handle ??= \WeakReference::create($handle);
        $kind = self::classify($sql);
        $is_plain = !$this->is_open() && in_array($this->last_kind, ['read', 'write'], true);
        if ($is_plain && ($kind === 'read' || $kind === 'write' && $this->sees_all_statements)) {
            $this->has_commit_failed = false;
            return $sql;
        }
        if ($kind === 'read' && $handle && !$handle->errno && preg_match(self::READS_OUTCOME, $sql)) {
            return $sql;
        }
        $this->follow_last_statement($database);
        $this->last_kind = $kind;
        $sent = $this->prepare($database, $kind, $sql);
        if ($sent === null && $kind === 'write') {
            $database->insert_id = 0;
        }
        // On a new connection, WordPress would send the statement again, outside of the transaction.
        $this->allow_reconnect($database, !$this->is_open() || $this->is_aborted || $kind === 'rollback');
        if ($kind === 'begin') {
            $this->is_active = true; // if it fails, the plugin's writes must not be committed one by one
        }
        return $sent ?? create_refusal(self::REFUSAL);
    }

    private static function classify(string $sql): string
    {
        foreach (self::KINDS as $kind => $words) {
            if (starts_with($sql, $words)) {
                return $kind;
            }
        }
        return 'other';
    }

    /** Null if the statement must fail. */
    private function prepare(object $database, string $kind, string $sql): ?string
    {
        if ($kind === 'autocommit') {
            return $this->set_autocommit($database, $sql);
        }
        if ($kind === 'commit' && ($this->is_aborted || $this->has_commit_failed)) {
            $this->is_aborted = false;
            return null;
        }
        if ($kind === 'begin' || $kind === 'rollback') {
            $this->is_aborted = false;
        } elseif ($kind === 'implicit commit' && $this->is_active && !$this->is_aborted) {
            // The statement's own error would not say whether the commit before it has succeeded.
            $this->is_aborted = !run_directly(get_handle($database), 'COMMIT');
            $this->is_active = false;
        }
        return $this->is_aborted && $kind !== 'read' && $kind !== 'unlock' ? null : $sql;
    }

    /** Runs the statement at once: if the connection is lost afterwards, the next one needs the new value. */
    private function set_autocommit(object $database, string $sql): ?string
    {
        [$handle, $was_autocommit] = [get_handle($database), $this->is_autocommit];
        if (!run_directly($handle, $sql) || !$this->read_state($handle)) {
            $is_mistake = $handle && in_array(substr($handle->sqlstate, 0, 2), self::MISTAKES, true);
            $this->is_aborted = $this->is_aborted || !$is_mistake;
            return $is_mistake ? $sql : null;
        }
        if ($this->is_aborted && $this->is_autocommit && !$was_autocommit) { // this change is a commit
            $this->is_aborted = false;
            return null;
        }
        return 'DO 0';
    }

    /** Finds out what the last statement, and the time since then, have done to the transaction. */
    private function follow_last_statement(object $database): void
    {
        $handle = get_handle($database);
        [$number, $message] = [$handle->errno ?? 0, (string) $database->last_error];
        // Without a number, WordPress has refused the statement, or a plugin has used the handle since.
        $is_mistake = $number
            ? in_array(substr($handle->sqlstate, 0, 2), self::MISTAKES, true)
            : !preg_match('/Lock wait|Deadlock|NDB/i', $message);
        $has_failed = $number || $message && !$this->is_on_handle;
        [$was_open, $was_active] = [$this->is_open(), $this->is_active];
        $was_ended = in_array($this->last_kind, ['commit', 'rollback'], true);
        $this->has_commit_failed = $has_failed && $this->last_kind === 'commit';

        $database->flush(); // reads the remaining results of a CALL
        if (!$this->refresh_state($database)) {
            // WordPress may have sent BEGIN on the new connection.
            $this->is_aborted = $this->is_aborted || $was_open && !$was_ended && !$this->is_active;
            $this->is_on_handle = false;
        } elseif ($this->is_aborted) {
            $this->is_aborted = $this->is_active || !$this->is_on_handle;
        } elseif ($has_failed && $was_open && !$was_ended) {
            $is_rolled_back = $was_active && !$this->is_active;
            if ($is_mistake && $is_rolled_back) {
                report('error', 'a statement has failed in a transaction, and NDB has rolled all of it back: NDB '
                    . 'cannot undo a single statement, such as an INSERT with a duplicate key');
            }
            // After any other error, the rest would lack a statement that InnoDB would have run.
            if ($is_rolled_back || !$is_mistake || $this->last_kind === 'partial rollback') {
                $this->abort(get_handle($database));
            }
        }
        $is_unseen = !$was_open && in_array($this->last_kind, ['read', 'write'], true);
        $this->is_on_handle = $this->is_open() && ($this->is_on_handle || $is_unseen);
    }

    private function abort(\mysqli $handle): void
    {
        run_directly($handle, 'ROLLBACK');
        // When this empty transaction is gone, the plugin has ended its own.
        $this->is_active = $this->is_on_handle && run_directly($handle, 'START TRANSACTION READ ONLY');
        $this->is_aborted = true;
    }

    /** Reads the state, on a new connection if necessary. Returns whether the connection is still the same. */
    private function refresh_state(object $database): bool
    {
        $handle = get_handle($database);
        if ($handle === $this->handle->get() && $this->read_state($handle)) {
            return true;
        }
        $this->is_active = false;
        $this->allow_reconnect($database, true);
        if ($database->check_connection(false) && $handle = get_handle($database)) {
            $is_restored = $this->is_autocommit || run_directly($handle, 'SET autocommit = 0');
            if ($is_restored && $this->read_state($handle)) {
                $this->handle = \WeakReference::create($handle);
            }
        }
        return false;
    }

    /** Returns false if the server does not respond. */
    private function read_state(?\mysqli $handle): bool
    {
        // MySQL has no variable for this. It refuses the statement during a transaction.
        $is_active = !run_directly($handle, 'SET TRANSACTION READ WRITE');
        if ($is_active && ($handle->errno ?? 0) !== self::IS_IN_PROGRESS) {
            return false;
        }
        $rows = run_directly($handle, 'SELECT @@autocommit LIMIT 1');
        if ($rows) {
            [$this->is_active, $this->is_autocommit] = [$is_active, (bool) $rows->fetch_row()[0]];
        }
        return (bool) $rows;
    }

    private function allow_reconnect(object $database, bool $is_allowed): void
    {
        $this->reconnect_retries ??= $database->reconnect_retries ?? 0;
        $database->reconnect_retries = $is_allowed ? $this->reconnect_retries : 0;
    }
}
