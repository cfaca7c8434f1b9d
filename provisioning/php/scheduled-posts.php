<?php
/**
 * At the end of wp-cron.php, restores the events that scheduled posts have lost.
 *
 * WordPress keeps all events in one option, and each request stores its own copy of it. So wp-cron.php erases an event
 * that is added while it runs, and that post would never be published.
 */

namespace Haproof;

const POST_OVERDUE_MAX_S = 86400; // an imported site can have old ones that nobody expects to appear
const POST_AHEAD_MAX_S = 3600; // more than IDLE_MAX_S of scheduler.php

function restore_post_events(): void
{
    global $wpdb;
    $posts = $wpdb->get_results($wpdb->prepare(
        "SELECT ID, post_type, post_date_gmt FROM $wpdb->posts
        WHERE post_status = 'future' AND post_date_gmt BETWEEN %s AND %s",
        gmdate('Y-m-d H:i:s', time() - POST_OVERDUE_MAX_S),
        gmdate('Y-m-d H:i:s', time() + POST_AHEAD_MAX_S)
    ));
    if (!$posts) {
        return;
    }
    // This request's copy of the events may be outdated, too.
    wp_cache_delete('alloptions', 'options');
    wp_cache_delete('cron', 'options');
    foreach ($posts as $post) {
        $type = $post->post_type;
        $is_disabled = post_type_exists($type) && !has_action("future_$type", '_future_post_hook'); // by a plugin
        if (!$is_disabled && !wp_next_scheduled('publish_future_post', [(int) $post->ID])) {
            wp_schedule_single_event(strtotime("$post->post_date_gmt GMT"), 'publish_future_post', [(int) $post->ID]);
        }
    }
}

// WordPress also runs `shutdown` if it has failed to load.
add_hook('wp_loaded', fn() => add_action('shutdown', __NAMESPACE__ . '\restore_post_events', PHP_INT_MAX, 0));
