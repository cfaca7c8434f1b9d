<?php
/**
 * Passwords and cookies of staff work at the public host only after a login at Access.
 *
 * The dashboard itself uses the open paths and the REST API, for which Access checks nothing. So on a path that Access
 * protects, the site signs the visitor's Access cookie, and returns the signature in a cookie of its own. On other
 * paths, both cookies together show that the visitor has passed Access. This needs no connection to Cloudflare.
 *
 * A program with a service token has no Access cookie, so the site signs an expiry time for it. Only the path of the
 * request shows that it has passed Access. No header does: on other paths, a visitor could send any.
 */

namespace Haproof\Access;

use function Haproof\add_hook;
use function Haproof\setting;

const ACCESS_COOKIE = 'CF_Authorization';
const SIGNATURE_COOKIE = 'haproof_access';
const TOKEN_PASSAGE_S = 12 * 3600; // a nonce of WordPress is sure to last as long
// A user with one of these is staff. Subscribers and customers have none.
const STAFF_CAPABILITIES = [
    'activate_plugins', 'create_users', 'delete_others_pages', 'delete_others_posts', 'delete_pages', 'delete_plugins',
    'delete_posts', 'delete_themes', 'delete_users', 'edit_others_pages', 'edit_others_posts', 'edit_pages',
    'edit_plugins', 'edit_posts', 'edit_products', 'edit_shop_coupons', 'edit_shop_orders', 'edit_theme_options',
    'edit_themes', 'edit_users', 'export', 'import', 'install_plugins', 'install_themes', 'list_users',
    'manage_categories', 'manage_links', 'manage_options', 'manage_woocommerce', 'moderate_comments', 'promote_users',
    'publish_pages', 'publish_posts', 'remove_users', 'switch_themes', 'unfiltered_html', 'update_core',
    'update_plugins', 'update_themes', 'upload_files', 'view_woocommerce_reports',
];

/** Whether the script that Apache runs is one that Access protects, with or without `edge.public_forms`. */
function is_protected_script(): bool
{
    $script = $_SERVER['SCRIPT_NAME'] ?? '';
    foreach (setting('open_paths') as $path) {
        if (str_starts_with($script, "/$path")) {
            return false;
        }
    }
    return $script === '/wp-login.php' || str_starts_with($script, '/wp-admin/');
}

/** Whether the request names the script in its plain spelling. Access may read /wp-admin/js/../users.php otherwise. */
function is_plainly_spelled(): bool
{
    $path = explode('?', $_SERVER['REQUEST_URI'])[0];
    return $_SERVER['SCRIPT_NAME'] === (str_ends_with($path, '/') ? "{$path}index.php" : $path);
}

function read_cookie(string $name): string
{
    return is_string($_COOKIE[$name] ?? null) ? $_COOKIE[$name] : '';
}

/** When the Access cookie expires, which is a JSON Web Token; 0 without one. */
function read_expiry(): int
{
    $claims = json_decode(base64_decode(strtr(explode('.', read_cookie(ACCESS_COOKIE))[1] ?? '', '-_', '+/')), true);
    return is_int($claims['exp'] ?? null) ? $claims['exp'] : 0;
}

/** The signature of the Access cookie, or else of `$expiry`, with which it then starts. */
function create_signature(int $expiry): string
{
    if (read_expiry() > time()) {
        return hash_hmac('sha256', SIGNATURE_COOKIE . read_cookie(ACCESS_COOKIE), wp_salt('secure_auth'));
    }
    return "$expiry." . hash_hmac('sha256', "service token until $expiry", wp_salt('secure_auth'));
}

function has_signature(): bool
{
    $signature = read_cookie(SIGNATURE_COOKIE);
    $expiry = (int) strstr($signature, '.', true);
    return max(read_expiry(), $expiry) > time() && hash_equals(create_signature($expiry), $signature);
}

function send_signature(): void
{
    if (!has_signature()) {
        $expiry = read_expiry() > time() ? read_expiry() : time() + TOKEN_PASSAGE_S;
        $options = ['expires' => $expiry, 'path' => '/', 'secure' => true, 'httponly' => true, 'samesite' => 'Lax'];
        setcookie(SIGNATURE_COOKIE, create_signature($expiry), $options);
    }
}

/** Not by `user_can`: its filters may ask for the current user, who is not known yet. */
function is_locked_out($user): bool
{
    return $user instanceof \WP_User
        && array_intersect(STAFF_CAPABILITIES, array_keys(array_filter($user->allcaps)))
        && !has_signature();
}

/** Runs before the hooks of plugins, so that none of them sees these cookies. */
function drop_staff_cookies(): void
{
    foreach ([AUTH_COOKIE, SECURE_AUTH_COOKIE, LOGGED_IN_COOKIE] as $name) {
        $login = explode('|', read_cookie($name))[0];
        if ($login !== '' && is_locked_out(get_user_by('login', $login))) {
            unset($_COOKIE[$name]);
        }
    }
    // Some plugins ask for the user while they load, and some take a cookie's value from a parameter.
    if (is_locked_out($GLOBALS['current_user'] ?? null)) {
        wp_set_current_user(0);
    }
    add_hook('auth_cookie_valid', fn($cookie, $user) => stop_staff($user), PHP_INT_MIN, 2);
}

/** For actions of WordPress that no filter can refuse. */
function stop_staff($user): void
{
    if (is_locked_out($user)) {
        wp_die('Open /wp-admin/ in this browser and log in at Cloudflare Access. Then try again.', 403);
    }
}

/** A right password then gets the same response as a wrong one. */
function refuse_password($is_right, $password, $hash, $user_id = 0)
{
    return $is_right && !is_locked_out(get_userdata($user_id));
}

/** For plugins that check passwords in their own way. */
function refuse_login($user)
{
    return is_locked_out($user) ? new \WP_Error('authentication_failed', __('Invalid username or password.')) : $user;
}

function refuse_reset($is_allowed, $user_id)
{
    return is_locked_out(get_userdata($user_id)) ? false : $is_allowed;
}

/** Links of visitors to wp-login.php lead to admin-post.php: the form of a post with a password, and the logout. */
function redirect_link($url)
{
    return preg_replace('~/wp-login\.php(?=\?action=(postpass|logout)\b)~', '/wp-admin/admin-post.php', $url);
}

/** Lets wp-login.php do one action. Other parameters could select another one, and are dropped. */
function run_login_action(string $action): void
{
    $kept = array_flip(['post_password', 'redirect_to', '_wpnonce', '_wp_http_referer']);
    $_GET = array_intersect_key($_GET, $kept);
    $_POST = array_intersect_key($_POST, $kept);
    $_REQUEST = ['action' => $action] + $_POST + $_GET;
    add_filter('logout_redirect', fn($to, $requested) => $requested ?: home_url('/'), PHP_INT_MIN, 2);
    add_filter('wp_safe_redirect_fallback', fn() => home_url('/'));
    require ABSPATH . 'wp-login.php';
    exit;
}

if (!is_protected_script()) {
    add_hook('plugins_loaded', 'Haproof\Access\drop_staff_cookies', PHP_INT_MIN, 0);
    add_hook('check_password', 'Haproof\Access\refuse_password', PHP_INT_MAX, 4);
    add_hook('authenticate', 'Haproof\Access\refuse_login', PHP_INT_MAX);
    add_hook('allow_password_reset', 'Haproof\Access\refuse_reset', PHP_INT_MAX, 2);
    add_hook('password_reset', 'Haproof\Access\stop_staff', PHP_INT_MIN);
    add_hook('site_url', 'Haproof\Access\redirect_link');
    add_hook('logout_url', 'Haproof\Access\redirect_link');
    foreach (['postpass', 'logout'] as $action) {
        add_hook("admin_post_$action", fn() => run_login_action($action), 10, 0);
        add_hook("admin_post_nopriv_$action", fn() => run_login_action($action), 10, 0);
    }
    unset($action); // wp-config.php may run in the global scope
} elseif (is_plainly_spelled()) {
    add_hook('plugins_loaded', 'Haproof\Access\send_signature', PHP_INT_MIN, 0);
} else {
    http_response_code(403);
    exit;
}
