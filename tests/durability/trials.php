<?php
/** A plugin that writes, and confirms that with “DONE” in each of the ways that plugins have. */

/** Appends a line to the file `trials.log`: an event, and the checkpoint at that moment. */
function trial_note(string $event): void
{
    $connection = new mysqli('localhost', DB_USER, DB_PASSWORD, DB_NAME, null, explode(':', DB_HOST)[1]);
    $connection->query('INSERT INTO haproof_clock.ticks VALUES (-3, 0, 0) ON DUPLICATE KEY UPDATE tick = tick + 1');
    $index = (int) $connection->query("SHOW STATUS LIKE 'Ndb_last_commit_epoch_session'")->fetch_row()[1] >> 32;
    file_put_contents(ABSPATH . 'trials.log', "$event $index\n", FILE_APPEND);
}

/** With the checkpoint of the commit itself. */
function trial_note_write(): void
{
    $index = (int) $GLOBALS['wpdb']->get_var("SHOW STATUS LIKE 'Ndb_last_commit_epoch_session'", 1) >> 32;
    file_put_contents(ABSPATH . 'trials.log', "write $index\n", FILE_APPEND);
}

function trial_write(): void
{
    $GLOBALS['wpdb']->insert('wp_trials', ['id' => $_GET['id'] ?? wp_generate_uuid4()]);
    trial_note_write();
}

function trial_drop_buffers(): void
{
    while (ob_get_level()) {
        ob_end_clean();
    }
}

function trial_flush(string $text): void
{
    echo $text;
    wp_ob_end_flush_all();
    flush();
}

function trial_redirect(): void
{
    setcookie('trial', 'DONE');
    header('Location: /DONE');
}

function trial_run(string $trial): void
{
    global $wpdb;
    foreach (explode(',', $trial) as $step) {
        match ($step) {
            'write' => trial_write(),
            'write-on-handle' => [$wpdb->dbh->query('INSERT INTO wp_trials VALUES (UUID())'), trial_note_write()],
            'write-in-shutdown' => add_action('shutdown', 'trial_write', 20),
            'write-at-the-very-end' => register_shutdown_function('trial_write'),
            'write-in-own-buffer' => [ob_start(), trial_write(), ob_end_clean(), __('any text')],
            'begin' => $wpdb->query('START TRANSACTION'),
            'commit' => [$wpdb->query('COMMIT'), trial_note_write()],
            'redirect' => trial_redirect(),
            'say' => print('DONE'),
            'say-20-kB' => print(str_repeat('DONE ', 4000)),
            'say-3-MB' => print(str_repeat('DONE ', 600000)),
            'say-json' => wp_send_json(['DONE']),
            'length' => header('Content-Length: 4'),
            'fatal-error' => trial_no_such_function(),
            'flush' => flush(),
            'flush-all' => trial_flush(''),
            'progress' => trial_flush('working'),
            'drop-buffers' => trial_drop_buffers(),
            'replace-callback' => header_register_callback(fn() => null),
            'mail' => wp_mail('reader@example.org', 'Subject', 'Text') || print('no mail'),
            'call' => is_wp_error(wp_remote_post('http://localhost/wp-includes/version.php')) && print('no call'),
            'transient' => [set_transient(uniqid(), str_repeat("it's \\ ", 9999), 9), set_site_transient(uniqid(), 1)],
            'schedule' => wp_schedule_single_event(time() + 9999, uniqid()),
            'sleep' => usleep(100000),
        };
    }
}

add_action('wp_loaded', function (): void {
    if (isset($_GET['trial'])) {
        trial_run($_GET['trial']);
        exit;
    }
});
add_action('wp_head', fn() => isset($_SERVER['HTTP_X_VIEW_COUNTER']) && trial_write());
add_filter('wp_mail_from', fn() => 'site@example.org');
add_action('phpmailer_init', function ($mailer): void {
    trial_note('mail');
    $mailer->isSendmail();
    $mailer->Sendmail = '/bin/true';
    $mailer->Sender = '';
});
add_action('http_api_curl', fn() => trial_note('call'));
