<?php
/**
 * Lets Action Scheduler, the queue of WooCommerce and other plugins, claim jobs without locking all others.
 *
 * NDB ignores SKIP LOCKED. A claim would lock all jobs that are due, in no fixed order, and fail if one stays locked.
 */

namespace Haproof\Ndb;

/** A claim that chooses its jobs without locks, then locks them one by one and checks each again. Other SQL stays. */
function adapt_claim(string $sql): string
{
    $select = 'SELECT action_id from \1 (?<where>WHERE claim_id = 0 (?:' . STRING . '|[^\'"])*?) ORDER BY .* LIMIT \d+';
    $pattern = "/^UPDATE (\\w+) t1 JOIN \\( (?<select>$select) FOR UPDATE(?: SKIP LOCKED)? \\) t2 "
        . '(?<change>ON t1\.action_id = t2\.action_id SET claim_id=\d+(?:, \w+=(?:' . STRING . '))*)$/sD';
    return preg_match($pattern, $sql, $claim)
        ? "UPDATE ($claim[select]) t2 STRAIGHT_JOIN $claim[1] t1 FORCE INDEX (PRIMARY) $claim[change] $claim[where]"
        : $sql;
}

/** Whether `$sql` is an adapted claim, and jobs are left for it. Another runner may have taken those that it chose. */
function has_jobs_left(object $database, string $sql): bool
{
    return preg_match('/^UPDATE \((SELECT action_id from .*)\) t2 STRAIGHT_JOIN /s', $sql, $claim)
        && (run_directly(get_handle($database), $claim[1])->num_rows ?? 0);
}
