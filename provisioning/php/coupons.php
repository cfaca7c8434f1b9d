<?php
/**
 * Keeps a coupon of WooCommerce within its limit for each customer.
 *
 * One statement counts the customer's uses and reservations, and adds a reservation. InnoDB also locks the place of
 * rows that do not exist yet. NDB does not, so two checkouts at the same moment would both count none.
 */

namespace Haproof;

const COUPON_RESERVATION = '/^\s*INSERT INTO (?<prefix>\w*)postmeta [^\']+\sSELECT (?<coupon>\d+), \'_maybe_used_by_/';
const COUPON_COUNTS = '/(?<=WHERE )(\(\s+SELECT COUNT.+?FOR UPDATE\s+\)) \+ (\(.+FOR UPDATE\s+\))/s';

add_hook('query', function ($sql) {
    if (!is_string($sql) || !preg_match(COUPON_RESERVATION, $sql, $names)) {
        return $sql;
    }
    $lock = "(SELECT 1 FROM $names[prefix]posts WHERE ID = $names[coupon] FOR UPDATE)";
    // Reservations come first: a row that another checkout turns into a use between the counts must be in one of them.
    $sql = preg_replace(COUPON_COUNTS, "IF($lock, \$2 + \$1, NULL)", $sql, 1, $count);
    if (!$count) {
        Ndb\report('error', "two checkouts at the same moment can exceed a coupon's limit for each customer: "
            . 'haproof does not know how this release of WooCommerce reserves a coupon');
    }
    return $sql;
});
