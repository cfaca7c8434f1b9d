<?php
/** Runs a statement in a transaction that WordPress does not see. */

mysqli_begin_transaction($wpdb->dbh);
return $wpdb->query($arguments[0]);
