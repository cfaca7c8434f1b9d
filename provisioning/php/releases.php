<?php
/**
 * `php releases.php HOST` lists the releases that api.wordpress.org offers now; `… HOST VERSION` installs one.
 *
 * The result is the JSON after "haproof-result:". Plugins and PHP may print other lines.
 */

namespace Haproof\Releases;

/** The offers by version. `wordpress.internet_access` permits the query, whatever the image sets. */
function query_offers(): array
{
    defined('WP_ACCESSIBLE_HOSTS') || define('WP_ACCESSIBLE_HOSTS', '*.wordpress.org');
    add_filter('http_request_args', fn($request) => ['timeout' => max($request['timeout'], 10)] + $request);
    delete_site_transient('update_core');
    wp_version_check([], true);
    return array_column(array_reverse(get_site_transient('update_core')->updates ?? []), null, 'version');
}

/** The offers have no dates. A release is as old as its package. */
function list_dates(array $offers): array
{
    $dates = [];
    foreach ($offers as $version => $offer) {
        $reply = $offer->response === 'latest' ? [] : wp_remote_head($offer->download, ['redirection' => 3]);
        $dates[$version] = wp_remote_retrieve_header($reply, 'last-modified');
    }
    return ['installed' => $GLOBALS['wp_version'], 'offered' => (object) $dates];
}

/** As automatic updates do it: with lock, maintenance mode and rollback. Returns why it failed, or ''. */
function install(array $offers, string $version): string
{
    $skin = new \Automatic_Upgrader_Skin();
    $outcome = isset($offers[$version])
        ? (new \Core_Upgrader($skin))->upgrade($offers[$version], ['attempt_rollback' => true])
        : new \WP_Error('not_offered', 'api.wordpress.org no longer offers it');
    if ($outcome === $version) {
        return '';
    }
    return is_wp_error($outcome)
        ? $outcome->get_error_message() . ' ' . json_encode($outcome->get_error_data())
        : 'WordPress cannot write its files. ' . implode(' ', $skin->get_upgrade_messages());
}

$_SERVER['HTTP_HOST'] = $argv[1];
require '/var/www/html/wp-load.php';
if (isset($argv[2])) {
    require_once ABSPATH . 'wp-admin/includes/admin.php';
    require_once ABSPATH . 'wp-admin/includes/class-wp-upgrader.php';
}
$result = isset($argv[2]) ? install(query_offers(), $argv[2]) : list_dates(query_offers());
echo "\nhaproof-result:", json_encode($result), "\n";
