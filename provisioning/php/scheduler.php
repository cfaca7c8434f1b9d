<?php
/**
 * Runs beside Apache in each replica, and starts WordPress's scheduled work when some is due.
 *
 * WordPress itself does that only when a visitor comes. A check is one small query; WordPress is not loaded for it.
 * WordPress's own lock keeps replicas from doing the work twice.
 */

namespace Haproof\Scheduler;

const CHECK_PERIOD_S = 10;
const RETRY_S = 60; // while the same event stays due
const IDLE_MAX_S = 900; // some plugins store events elsewhere

/** The time of the first event. WordPress stores its events as a serialized array, sorted by time. */
function read_next_event(): ?int
{
    try {
        $database = mysqli_init();
        $database->options(MYSQLI_OPT_CONNECT_TIMEOUT, 3);
        $database->options(MYSQLI_OPT_READ_TIMEOUT, 10);
        $login = array_map(fn($name) => getenv("WORDPRESS_DB_$name"), ['HOST', 'USER', 'PASSWORD', 'NAME']);
        @$database->real_connect(...$login);
        $events = @$database->query("SELECT LEFT(option_value, 40) FROM wp_options WHERE option_name = 'cron'");
        $row = $events->fetch_row();
    } catch (\mysqli_sql_exception $error) {
        return null; // the database is down, or WordPress is not installed yet
    }
    return preg_match('/^a:\d+:\{i:(\d+);/', $row[0] ?? '', $match) ? (int) $match[1] : PHP_INT_MAX;
}

/** Through Apache, which has the files compiled. Under the public host, so that links in e-mails lead there. */
function run_events(): void
{
    $host = getenv('HAPROOF_HOST');
    $headers = ["Host: $host", ...(filter_var($host, FILTER_VALIDATE_IP) ? [] : ['X-Forwarded-Proto: https'])];
    $request = ['header' => $headers, 'user_agent' => 'haproof-scheduler', 'timeout' => 300, 'follow_location' => 0];
    @file_get_contents('http://127.0.0.1/wp-cron.php', false, stream_context_create(['http' => $request]));
}

mysqli_report(MYSQLI_REPORT_ERROR | MYSQLI_REPORT_STRICT);
[$last_run, $last_event] = [time(), null];
while (true) {
    usleep(random_int(800000, 1200000) * CHECK_PERIOD_S); // replicas that start together drift apart
    $event = read_next_event();
    $idle_s = time() - $last_run;
    $is_due = $event <= time() && ($event !== $last_event || $idle_s >= RETRY_S);
    if ($event !== null && ($is_due || $idle_s >= IDLE_MAX_S)) {
        run_events();
        [$last_run, $last_event] = [time(), $event];
    }
}
