<?php
/** Writes through WordPress, does what precedes a mail, and prints how many checkpoints have begun meanwhile. */

define('SHORTINIT', true); // no plugins
$_SERVER += ['HTTP_HOST' => 'localhost', 'REQUEST_URI' => '/'];
require 'wp-load.php';

/** Ends the script if the write fails. */
function haproof_read_checkpoint(): int
{
    global $wpdb;
    $write = 'INSERT INTO haproof_clock.ticks VALUES (-1, 0, 0) ON DUPLICATE KEY UPDATE tick = tick + 1';
    if (!$wpdb->query($write)) {
        exit("\nhaproof has no clock: $wpdb->last_error\n");
    }
    return (int) $wpdb->get_var("SHOW STATUS LIKE 'Ndb_last_commit_epoch_session'", 1) >> 32 ?: exit('no epoch');
}

$wpdb->suppress_errors();
$definition = $wpdb->get_var('SHOW CREATE TABLE haproof_clock.ticks', 1);
if ($definition && strpos($definition, 'NOLOGGING=1') === false) {
    exit("\nhaproof has no clock: haproof_clock.ticks would outlast a restart of the cluster, and hide it\n");
}
// Several times, so that a busy replica is not taken for one that waits.
$advances = [];
while (count($advances) < 3) {
    $first = haproof_read_checkpoint();
    apply_filters('pre_wp_mail', null, []);
    $advances[] = haproof_read_checkpoint() - $first;
}
echo "\nhaproof checkpoints: ", min($advances), "\n";
