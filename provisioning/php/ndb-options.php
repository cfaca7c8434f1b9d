<?php
/**
 * Keeps WordPress's reads of options out of deadlocks, which would stall each page that needs the option.
 *
 * To read a text by a unique key, NDB locks the key twice. A writer that comes between these locks waits for the first,
 * and the second waits for the writer. A range uses the ordered index, which has no locks.
 */

namespace Haproof\Ndb;

/** A read of one option, or of a transient with its expiry, by ranges. Other SQL stays. */
function adapt_option_read(string $sql): string
{
    $name = '\'(?:[^\'\\\\]++|\\\\.)*+\'';
    $pattern = "/^(SELECT (?:option_name, )?option_value FROM \\w+ WHERE) option_name (= $name|IN \\($name(?:,$name)?\\))"
        . '( LIMIT 1)?$/sD';
    if (!preg_match($pattern, $sql, $read)) {
        return $sql;
    }
    preg_match_all("/$name/s", $read[2], $names);
    // "!" follows the space, with which MySQL pads names. CONCAT hides the exact name from the optimizer.
    $ranges = array_map(fn($name) => "option_name BETWEEN $name AND " . substr($name, 0, -1) . "!'", $names[0]);
    return "$read[1] (" . implode(' OR ', $ranges) . ") AND CONCAT(option_name) $read[2]" . ($read[3] ?? '');
}
