<?php
/** Plugin Name: Finder. It searches with MATCH in each of the usual ways. */

function finder_find(string $words): array
{
    global $wpdb;
    $sql = "SELECT p.ID FROM $wpdb->users u JOIN $wpdb->posts AS p WHERE MATCH (p.post_title) AGAINST (%s)";
    return $wpdb->get_col($wpdb->prepare($sql, $words));
}

add_filter('posts_search', function ($sql, $query) {
    $replaced = $GLOBALS['wpdb']->prepare(' AND MATCH (post_title) AGAINST (%s)', $query->get('s'));
    return $sql && !isset($_GET['like']) ? $replaced : $sql;
}, 10, 2);
add_filter('the_content', fn($content) => $content . count(finder_find(get_the_title())) . ' related posts');
add_action('wp_footer', fn() => isset($_GET['late']) && finder_find(get_search_query()));
add_action('wp_ajax_nopriv_finder', fn() => wp_send_json(finder_find('+' . rtrim($_POST['term'], 's') . '*')));
add_action('rest_api_init', fn() => register_rest_route('finder', '/find', [
    'methods' => 'POST',
    'callback' => fn($request) => finder_find($request['filter']['words']),
    'permission_callback' => '__return_true',
]));
