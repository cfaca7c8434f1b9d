<?php
/** Runs beside Apache in each replica, and keeps the locks of its open sessions alive. It is silent without any. */

namespace Haproof\Sessions;

require_once __DIR__ . '/sessions-lock.php';

$table = new Table(timeout_s: 2, patience_s: 0); // a lost SQL node must not hold the next beat up
while (true) {
    try {
        Lock::renew_all($table);
        sleep(Lock::BEAT_S);
    } catch (\mysqli_sql_exception) {
        usleep(200000); // the requests report errors of the database
    }
}
