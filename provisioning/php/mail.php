<?php
/** Sends WordPress's e-mails through the SMTP server of [mail]. The image has no sendmail. */

namespace Haproof;

const MAIL_SECRETS = '/etc/haproof-mail';
const MAIL_TIMEOUT_S = 15; // a visitor's page waits meanwhile; PHPMailer's default is 300 s

function configure_mailer($mailer): void
{
    $mail = setting('mail');
    $mailer->isSMTP();
    $mailer->Host = $mail['host'];
    $mailer->Port = $mail['port'];
    $mailer->SMTPSecure = ['starttls' => 'tls', 'tls' => 'ssl', 'none' => ''][$mail['security']];
    $mailer->SMTPAutoTLS = false;
    $mailer->Timeout = $mailer->getSMTPInstance()->Timelimit = MAIL_TIMEOUT_S;
    $mailer->Sender = $mail['sender']; // of the envelope; servers refuse others
    if ($mail['user'] !== null) {
        $mailer->SMTPAuth = true;
        $mailer->Username = $mail['user'];
        $mailer->Password = file_get_contents(MAIL_SECRETS . '/password');
    }
    if (file_exists(MAIL_SECRETS . '/ca.pem')) {
        $mailer->SMTPOptions = ['ssl' => ['cafile' => MAIL_SECRETS . '/ca.pem']];
    }
    if (setting('hosts')) {
        $mailer->Hostname = setting('hosts')[0]; // for Message-ID, in place of the VIP
        $mailer->Body = replace_vip($mailer->Body);
        $mailer->AltBody = replace_vip($mailer->AltBody);
    }
}

/** Comments of load tests start with COMMENT_MARK of load/workers/visit.py. */
function notify_unless_test($notify, $comment)
{
    return str_starts_with(get_comment($comment)->comment_content ?? '', 'haproof-load-') ? false : $notify;
}

/**
 * A load test places thousands of orders. WooCommerce writes their e-mails, and none is sent.
 *
 * Their product starts with MARK of load/campaign.py. Only staff can name a product, and anybody can give an address.
 */
function mail_unless_test($callback, $email = null)
{
    $items = ($email->object ?? null) instanceof \WC_Order ? $email->object->get_items() : [];
    $is_test = fn($item) => str_starts_with($item->get_name(), 'haproof-drill-load-');
    return $items && count(array_filter($items, $is_test)) === count($items) ? '__return_true' : $callback;
}

function warn_without_mail(): void
{
    $filters = array_merge(...$GLOBALS['wp_filter']['pre_wp_mail']->callbacks ?? []); // saving.php has added one
    $has_plugin = has_action('phpmailer_init') || count($filters) > 1
        || !str_ends_with((new \ReflectionFunction('wp_mail'))->getFileName(), '/wp-includes/pluggable.php');
    if (!$has_plugin && get_current_screen()->id === 'dashboard' && current_user_can('manage_options')) {
        echo '<div class="notice notice-warning"><p>This site cannot send e-mail, such as that of forms and password ',
            'resets. Add <code>[mail]</code> to its environment file and build again, or use an SMTP plugin.</p></div>';
    }
}

if (setting('mail')) {
    // First, so that plugins can change both.
    add_hook('wp_mail_from', fn() => setting('mail')['sender'], PHP_INT_MIN, 0);
    add_hook('phpmailer_init', 'Haproof\configure_mailer', PHP_INT_MIN);
} else {
    add_hook('admin_notices', 'Haproof\warn_without_mail', 10, 0);
}
add_hook('notify_moderator', 'Haproof\notify_unless_test', PHP_INT_MAX, 2);
add_hook('notify_post_author', 'Haproof\notify_unless_test', PHP_INT_MAX, 2);
add_hook('woocommerce_mail_callback', 'Haproof\mail_unless_test', PHP_INT_MAX, 2);
add_hook('wp_mail_failed', fn($error) => error_log('cannot send an e-mail: ' . $error->get_error_message()));
