<?php
/** Holds back a response until it is complete, and then tells the cache in headers whether it may store it. */

namespace Haproof\PageCache;

use function Haproof\add_hook;
use function Haproof\call_before_headers;
use function Haproof\open_lasting_buffer;

require_once __DIR__ . '/page-cache-failures.php';
require_once __DIR__ . '/page-cache-variants.php';

const STORED_BYTES_MAX = 8 * 2 ** 20; // as in crawler.py
const NEUTRAL_ADDRESS = '192.0.2.1'; // likewise
const UNCHECKED = 'sends its output before it is complete'; // as with flush()
// How plugins tell other caches of WordPress to keep out.
const REFUSING_CONSTANTS = [
    'DONOTCACHEPAGE' => true, 'LSCACHE_NO_CACHE' => true,
    'COMET_CACHE_ALLOWED' => false, 'ZENCACHE_ALLOWED' => false, 'QUICK_CACHE_ALLOWED' => false,
];
const REFUSING_ACTIONS = [
    'litespeed_control_set_nocache', 'litespeed_control_set_private', 'restrict_site_access_ip_match',
    'restrict_site_access_handling',
];
const REFUSING_FILTER = 'cache_enabler_bypass_cache';

final class Verdict
{
    private Variants $variants;
    private bool $has_whole_copy;
    private string $refusal = '';
    private bool $has_buffer = false;
    private bool $has_released = false; // a part of the body, which an outer buffer may still hold
    private bool $has_footer = false;
    private bool $is_finishing = false;
    private int $final_status = 0; // of a page that was made without a fatal error
    private bool $is_checked = false;

    public static function start(): void
    {
        $verdict = new self();
        $verdict->has_whole_copy = !empty($_SERVER['HTTP_X_HAPROOF_WHOLE']);
        $verdict->variants = Variants::watch();
        if (($_SERVER['HTTP_CF_CONNECTING_IP'] ?? '') !== NEUTRAL_ADDRESS) {
            $verdict->refusal = 'was fetched with the headers of a visitor';
        }
        $verdict->start_buffer();
        // A plugin may have closed all buffers.
        add_hook('template_redirect', fn() => $verdict->start_buffer(), PHP_INT_MIN, 0);
        add_hook('wp_footer', fn() => $verdict->has_footer = true, PHP_INT_MAX, 0);
        add_hook('wp_die_handler', __NAMESPACE__ . '\report_denial');
        foreach (REFUSING_ACTIONS as $action) {
            add_hook($action, fn() => $verdict->refusal = "runs the action $action", 10, 0);
        }
        register_shutdown_function(fn() => $verdict->prepare_shutdown());
        header('X-Haproof-Refusal: ' . UNCHECKED); // a plugin may replace the callback
        call_before_headers(fn() => $verdict->is_checked || $verdict->refuse_unchecked());
    }

    private function start_buffer(): void
    {
        if (!$this->has_buffer && !headers_sent()) {
            open_lasting_buffer(fn($body, $phase) => $this->release($body, $phase), STORED_BYTES_MAX);
            $this->has_buffer = true;
        }
    }

    /** Runs before WordPress's own shutdown. */
    private function prepare_shutdown(): void
    {
        $this->is_finishing = true;
        if (!headers_sent()) {
            report_failure(); // PHP destroys $wpdb before it closes buffers
        }
        // After the buffers of plugins are closed.
        add_hook('shutdown', fn() => $this->final_status = has_fatal_error() ? 0 : (int) http_response_code(), 1, 0);
        if (function_exists('apply_filters') && apply_filters(REFUSING_FILTER, false)) {
            $this->refusal = 'sets the filter ' . REFUSING_FILTER;
        }
    }

    private function release(string $body, int $phase): string
    {
        $this->has_buffer = !($phase & PHP_OUTPUT_HANDLER_FINAL);
        if (!($phase & PHP_OUTPUT_HANDLER_CLEAN)) {
            if (!$this->has_buffer && $this->is_finishing && !$this->has_released && !headers_sent()) {
                $this->check($body);
            }
            $this->has_released = $this->has_released || $body !== '';
        }
        return $body;
    }

    private function refuse_unchecked(): void
    {
        report_failure();
        header('X-Haproof-Refusal: ' . ($this->explain_plugins_refusal() ?: UNCHECKED));
    }

    private function check(string $body): void
    {
        $this->is_checked = true;
        ini_set('memory_limit', '-1'); // the checks need several copies of the body, whose size has a limit
        if (preg_match('/gzip/i', read_header('Content-Encoding'))) {
            $body = @gzdecode($body, 2 * STORED_BYTES_MAX);
        }
        if ($body === false) {
            header('X-Haproof-Refusal: is too large, or not gzip as it says');
            return;
        }
        header_remove('X-Haproof-Refusal');
        $this->variants->send();
        if ($refusal = $this->explain_plugins_refusal()) {
            header("X-Haproof-Refusal: $refusal");
        }
        if (!$this->final_status) {
            report_failure();
        } elseif (has_fatal_error()) { // in work after the page, for which PHP has set status 500
            header("HTTP/1.1 $this->final_status " . get_status_header_desc($this->final_status));
        }
        $this->check_completeness($body, read_header('Content-Type') ?: 'text/html');
    }

    private function check_completeness(string $body, string $content_type): void
    {
        if (http_response_code() !== 200 || !preg_match('/\b(html|xml|json)\b/i', $content_type)) {
            return;
        }
        $is_whole = is_whole($body, $content_type, $this->has_footer);
        if ($is_whole) {
            header('X-Haproof-Whole: yes');
        } elseif ($is_whole === false || $this->has_whole_copy || trim($body) === '') {
            header('X-Haproof-Cut-Off: yes');
        }
    }

    private function explain_plugins_refusal(): string
    {
        foreach (REFUSING_CONSTANTS as $name => $refuses) {
            if (defined($name) && (bool) constant($name) === $refuses) {
                return "defines $name";
            }
        }
        return $this->refusal;
    }
}

/** The value of a header of the response; empty without it. */
function read_header(string $name): string
{
    return trim(substr((string) current(preg_grep("/^$name:/i", headers_list())), strlen("$name:")));
}
