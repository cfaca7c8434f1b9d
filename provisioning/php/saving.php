<?php
/** Lets no response, mail or call to another service leave before the request's writes are on disk. */

namespace Haproof\Saving;

use function Haproof\add_hook;
use function Haproof\call_before_headers;
use function Haproof\open_lasting_buffer;
use function Haproof\setting;

require_once __DIR__ . '/hooks.php';
require_once __DIR__ . '/saving-responses.php';
require_once __DIR__ . '/saving-seats.php';
require_once __DIR__ . '/saving-writes.php';

const OFFLINE_PAYMENTS = ['', 'bacs', 'cheque', 'cod'];

/** The writes of one request, and the ways by which something can leave it. */
final class Gate
{
    private ?Clock $clock = null; // from the first write on
    private bool $has_unsaved_writes = false;
    private bool $has_handle = false;
    private bool $has_failed = false;
    private int $readers_status = 0; // of a page whose visitor has sent nothing that could be lost
    private int $buffer_level = 0; // zero without a buffer
    private ?string $error_body = null; // what is left to send in place of the response

    public static function start(): void
    {
        $gate = new self();
        add_hook('query', [$gate, 'follow_statement'], PHP_INT_MAX);
        add_hook('haproof_database_handle', fn() => $gate->follow_handle(), 10, 0);
        // Sessions have a connection of their own.
        add_hook('haproof_before_write', fn() => $gate->note_write(), 10, 0);
        add_hook('haproof_write_failed', fn() => $gate->has_failed = true, 10, 0);
        add_hook('template_redirect', fn() => $gate->recognise_reader(), PHP_INT_MAX, 0);
        // A plugin that replaces `wp_mail` may apply only the first filter. Others send from the second one.
        $no_recipients = ['to' => [], 'headers' => ''];
        add_hook('wp_mail', fn($mail) => $gate->may_send() ? $mail : $no_recipients + $mail, PHP_INT_MAX);
        add_hook('pre_wp_mail', fn($result) => $gate->may_send() ? $result : false, PHP_INT_MIN);
        add_hook('pre_http_request', fn($result, $request) => $gate->filter_call($result, $request), PHP_INT_MAX, 2);
        $hold_payment = fn($order) => $gate->hold_payment(wc_get_order($order));
        add_hook('woocommerce_checkout_order_processed', $hold_payment, PHP_INT_MAX);
        add_hook('woocommerce_store_api_checkout_order_processed', $hold_payment, PHP_INT_MAX);
        add_hook('shutdown', fn() => $gate->release_reader(), 2, 0);
        register_shutdown_function(function () use ($gate): void {
            $gate->note_use_of_handle();
            register_shutdown_function(fn() => $gate->finish()); // after those of WordPress and plugins
        });
        $gate->guard_response();
    }

    /** Runs before the statement. */
    public function follow_statement($sql)
    {
        if (is_string($sql) && $sql !== '') {
            if (ends_transaction($sql) ? $this->clock : must_wait_for($sql, $GLOBALS['wpdb']->prefix ?? '')) {
                $this->note_write();
            }
        }
        return $sql;
    }

    /** With `$wpdb->dbh`, a plugin can write at any later time, past the filter. */
    private function follow_handle(): void
    {
        $this->has_handle = may_send_data();
        $this->note_use_of_handle();
    }

    private function note_use_of_handle(): void
    {
        $this->has_handle && $this->note_write();
    }

    private function note_write(): void
    {
        if (!$this->clock) {
            require_once __DIR__ . '/saving-clock.php';
            $this->clock = new Clock(setting('wait_limit_s'));
            $this->clock->start(!$this->readers_status && !(is_anonymous_get() && !$_GET));
        }
        $this->has_unsaved_writes = true;
        $this->guard_response();
    }

    /** Returns at once if nothing was written since the last call. A failure is final, so a request waits once. */
    private function wait(): bool
    {
        if ($this->has_unsaved_writes && !$this->has_failed && !$this->clock->wait_until_saved()) {
            $this->has_failed = true;
            error_log("haproof: the writes of a request may not have been saved: {$this->clock->problem}");
        }
        $this->has_unsaved_writes = false;
        return !$this->has_failed;
    }

    /** Ends work in the background, which would go on to drop the mails of all its other tasks. */
    private function may_send(): bool
    {
        if (!$this->wait() && is_background()) {
            exit(1);
        }
        $this->note_use_of_handle();
        return !$this->has_failed;
    }

    private function filter_call($result, array $request)
    {
        $is_harmless = $result !== false || in_array(strtoupper($request['method'] ?? 'GET'), ['GET', 'HEAD'], true);
        return $is_harmless || $this->may_send() ? $result : new \WP_Error('haproof_not_saved', UNKNOWN);
    }

    /** Many gateways of WooCommerce have an HTTP client of their own. */
    private function hold_payment($order): void
    {
        if ($order && !in_array($order->get_payment_method(), OFFLINE_PAYMENTS, true) && !$this->may_send()) {
            throw new \Exception(UNKNOWN);
        }
    }

    private function recognise_reader(): void
    {
        if (is_anonymous_get() && asks_for_content($GLOBALS['wp'])) {
            $this->readers_status = is_404() ? 404 : 200;
        }
    }

    private function is_reader(): bool
    {
        return $this->readers_status === http_response_code();
    }

    /** The page need not wait for the work in `shutdown` either. */
    private function release_reader(): void
    {
        if ($this->is_reader() && $this->buffer_level && $this->buffer_level === ob_get_level()) {
            ob_end_flush();
        }
    }

    /** Plugins replace the callback, and close buffers. */
    private function guard_response(): void
    {
        if (is_background() || $this->is_reader()) {
            return;
        }
        call_before_headers([$this, 'hold_response']);
        $this->open_buffer();
        if (!$this->buffer_level && function_exists('add_action')) { // it must be the outermost one
            add_action('all', [$this, 'open_buffer'], 10, 0);
        }
    }

    public function open_buffer(): void
    {
        // At the start, php.ini may have opened one.
        if (!$this->buffer_level && (!$this->clock || $this->has_unsaved_writes && !ob_get_level())) {
            open_lasting_buffer(fn($output, $phase) => $this->release($output, $phase), BUFFER_BYTES_MAX);
            $this->buffer_level = ob_get_level();
        }
    }

    /** Also waits when a plugin discards the buffer: nothing may hold the output after that. */
    private function release(string $output, int $phase): string
    {
        $is_discarded = $phase & PHP_OUTPUT_HANDLER_CLEAN;
        if ($phase & PHP_OUTPUT_HANDLER_FINAL) {
            $this->buffer_level = 0;
        } elseif ($is_discarded) {
            return $output;
        }
        if ($this->hold_response() || $is_discarded) {
            return $output;
        }
        [$output, $this->error_body] = [$this->error_body, ''];
        return $output;
    }

    /** Returns whether the response may leave. If not, replaces its headers, and prepares the body of the error. */
    public function hold_response(): bool
    {
        if ($this->is_reader() || $this->wait()) {
            return true;
        }
        $type = current(preg_grep('/^Content-Type:/i', headers_list())) ?: 'html';
        if (headers_sent()) {
            $is_page = stripos($type, 'html') !== false && !preg_grep('/^Content-Encoding:/i', headers_list());
            $this->error_body ??= $is_page ? '<p>' . UNKNOWN . '</p>' : '';
        } else {
            $body = start_error(UNKNOWN, stripos($type, 'json') !== false);
            $this->error_body ??= $body;
        }
        return false;
    }

    private function finish(): void
    {
        if (!is_background()) {
            $this->buffer_level || $this->hold_response();
        } elseif (!$this->wait() && PHP_SAPI === 'cli') {
            fwrite(STDERR, UNKNOWN . "\n");
            exit(1);
        }
    }
}

function is_background(): bool
{
    return PHP_SAPI === 'cli' || ($_SERVER['SCRIPT_NAME'] ?? '') === '/wp-cron.php';
}

// Before WordPress runs, it is certain that nothing has happened.
if (!is_get() && !is_background() && Seat::are_scarce()) {
    error_log('haproof: a request was refused, because many wait for a checkpoint of NDB');
    $haproof_refusal = start_error(REFUSED, stripos($_SERVER['HTTP_ACCEPT'] ?? '', 'json') !== false);
    header('Retry-After: 60');
    exit($haproof_refusal);
}
Gate::start();
