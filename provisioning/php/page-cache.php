<?php
/**
 * What WordPress tells page caches: which post a page shows, when an editor has published, and what they may store.
 *
 * The edition is one bit, which each cache reads once a second, so none can miss a message. A cache fetches a page of
 * the other edition again, and keeps its copy if that fails.
 */

namespace Haproof;

// A cache fetches older pages anyway, so it never mistakes the edition before the last for the current one.
const EDITION_MIN_S = 20;

function edition_file(): string
{
    return ABSPATH . '.haproof-edition';
}

/** The bit, and when it last changed. Both are in the text, because NFS clients cache the times of a file. */
function read_edition(): array
{
    return array_map('intval', explode(' ', (string) @file_get_contents(edition_file()))) + [0, 0];
}

function start_edition(): void
{
    [$bit, $since] = read_edition();
    if (abs(time() - $since) > EDITION_MIN_S && $file = @fopen(edition_file(), 'c')) { // readers never find it empty
        fwrite($file, ($bit ? 0 : 1) . ' ' . time());
        fclose($file);
    }
}

/** At the end of the request, when WordPress has also saved the post's terms and fields. */
function announce_change($post, ...$statuses): void
{
    if (in_array('publish', $statuses, true) && is_post_type_viewable($post->post_type)) {
        add_hook('shutdown', 'Haproof\start_edition', 10, 0);
    }
}

/** Also for its further pages, its feed, its embed, and redirects to it. */
function name_post(): void
{
    if (is_singular() && !headers_sent() && $id = get_queried_object_id()) {
        header("X-Haproof-Post: $id");
        header('X-Haproof-Permalink: ' . wp_make_link_relative(get_permalink($id)));
    }
}

if (($_SERVER['REQUEST_URI'] ?? '') === '/wp-load.php?haproof-edition') {
    http_response_code(read_edition()[0] ? 200 : 204);
    exit;
}
if (isset($_SERVER['HTTP_X_HAPROOF_STEP'])) { // the request has come through a cache
    add_hook('transition_post_status', fn($new, $old, $post) => announce_change($post, $new, $old), 10, 3);
    add_hook('after_delete_post', fn($id, $post) => announce_change($post, $post->post_status), 10, 2);
    add_hook('template_redirect', 'Haproof\name_post', 0, 0);
    // Polylang then sets its cookie in the browser. No page that sets a cookie is cached.
    add_hook('pll_is_cache_active', '__return_true', 10, 0);
    if (in_array($_SERVER['HTTP_X_HAPROOF_STEP'], ['lookup', 'refresh', 'fallback'], true)) { // it may be stored
        require_once __DIR__ . '/page-cache-verdict.php';
        PageCache\Verdict::start();
    } elseif (isset($_SERVER['HTTP_X_HAPROOF_COPY'])) { // status 404 would remove the copy
        require_once __DIR__ . '/page-cache-failures.php';
        call_before_headers(fn() => http_response_code() >= 400 && PageCache\report_failure());
    }
}
