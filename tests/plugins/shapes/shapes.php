<?php
/**
 * Plugin Name: Shapes
 * Description: Creates tables in the shapes that popular plugins use, and that NDB refuses as they are.
 */

namespace Shapes;

register_activation_hook(__FILE__, fn() => install(1));

/** Version 2 makes a row that fitted too wide, and adds unique indexes. */
function install(int $version): void
{
    global $wpdb;
    require_once ABSPATH . 'wp-admin/includes/upgrade.php';
    $collate = $wpdb->get_charset_collate();
    $later = fn($definition) => $version > 1 ? "\n$definition," : ''; // dbDelta fails on an empty line
    dbDelta([
        // A wide row, as in Action Scheduler.
        "CREATE TABLE {$wpdb->prefix}shapes_jobs (
            id bigint unsigned NOT NULL AUTO_INCREMENT,
            hook varchar(191) NOT NULL,
            args varchar(8000) NOT NULL DEFAULT 'none',
            PRIMARY KEY  (id),
            KEY hook (hook(191))
        ) $collate",
        // Unique on the start of a column, as in WooCommerce.
        "CREATE TABLE {$wpdb->prefix}shapes_classes (
            id bigint unsigned NOT NULL AUTO_INCREMENT,
            slug varchar(200) NOT NULL DEFAULT '',
            PRIMARY KEY  (id),
            UNIQUE KEY slug (slug(191))
        ) $collate",
        // Indexes on a text and on a very wide column, as in Redirection.
        "CREATE TABLE {$wpdb->prefix}shapes_redirects (
            id bigint unsigned NOT NULL AUTO_INCREMENT,
            url mediumtext NOT NULL,
            match_url varchar(2000) DEFAULT NULL,{$later('UNIQUE KEY one_url (url(100))')}
            PRIMARY KEY  (id),
            KEY url (url(191)),
            KEY match_url (match_url(191))
        ) $collate",
        "CREATE TABLE {$wpdb->prefix}shapes_entries (
            address varchar(1000) NOT NULL,
            message varchar(5000) NOT NULL DEFAULT '',{$later('reply varchar(3000)')}
            PRIMARY KEY  (address(150))
        ) $collate",
    ]);
    // An explicit engine, as in Wordfence.
    $wpdb->query("CREATE TABLE IF NOT EXISTS `{$wpdb->prefix}shapes_secrets` (
        `id` int(11) unsigned NOT NULL AUTO_INCREMENT, `secret` tinyblob NOT NULL, PRIMARY KEY (`id`)
    ) ENGINE=InnoDB DEFAULT CHARSET=utf8;");
}
