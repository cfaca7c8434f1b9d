<?php
/** Runs the jobs of Action Scheduler that are due within ten minutes, and returns their number. */

global $wpdb;
$table = "{$wpdb->prefix}actionscheduler_actions";
$wpdb->query("UPDATE $table SET scheduled_date_gmt = '2000-01-01' WHERE status = 'pending' AND scheduled_date_gmt < UTC_TIMESTAMP() + INTERVAL 10 MINUTE");
return ActionScheduler::runner()->run();
