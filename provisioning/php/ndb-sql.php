<?php
/** Looks at statements without parsing them, and runs statements that WordPress does not see. */

namespace Haproof\Ndb;

// Spaces and comments, and the two ends of a comment that MySQL runs.
const GAP = '(?:\s++|/\*!\d*+|\*/|/\*.*?\*/|(?:--(?=\s)|#)[^\n]*+)*+';
const STRING = '\'(?:[^\'\\\\]++|\\\\.)*+\'|"(?:[^"\\\\]++|\\\\.)*+"';

/** The groups of `$pattern` at the start of the statement; empty if it does not match. A space stands for any gap. */
function match_start(string $sql, string $pattern): array
{
    return preg_match('~^' . str_replace(' ', GAP, " (?:\\( )*+$pattern") . '~is', $sql, $match) ? $match : [];
}

/** Whether the statement starts with one of the alternatives in `$words`, a pattern for `match_start`. */
function starts_with(string $sql, string $words): bool
{
    return (bool) match_start($sql, "(?:$words)\\b");
}

/** A statement that fails with `$message`, so that every class for the database reports it as an error. */
function create_refusal(string $message): string
{
    return "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = '" . addslashes("haproof: $message") . "'";
}

/** The connection of a `wpdb`; null while it has none. */
function get_handle(object $database): ?\mysqli
{
    $handle = (fn() => $this->dbh ?? null)->call($database); // not by `__get`, which counts as a plugin's use
    return $handle instanceof \mysqli ? $handle : null;
}

/** Runs a statement past WordPress's filters and its log, and returns what `mysqli::query` does. */
function run_directly(?\mysqli $handle, string $sql)
{
    try {
        return $handle ? @$handle->query($sql) : false;
    } catch (\mysqli_sql_exception $error) { // a plugin has turned exceptions on
        return false;
    }
}
