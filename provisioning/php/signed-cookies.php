<?php
/**
 * The virtual address has no TLS, so haproof does not send the secret of a login cookie there. It sends a signature of
 * the request, with that secret as its key (clients/signed_cookies.py). WordPress can compute the secret from the
 * cookie's other parts. If the signature is right, WordPress gets the whole cookie, and checks it as always.
 */

namespace Haproof\SignedCookies;

use function Haproof\add_hook;

const SIGNED_COOKIE = '/^([^|]+)\|(\d+)\|(\w+)\|(\d+)\.([0-9a-f]{64})$/';
const SIGNED_VARIABLES = [
    'REQUEST_METHOD', 'REQUEST_URI', 'CONTENT_TYPE', 'HTTP_CONTENT_DISPOSITION', 'HTTP_X_HTTP_METHOD_OVERRIDE',
];

/** Removes them from the request, and returns their parts by name. Plugins would count them as failed logins. */
function take_cookies(): array
{
    $taken = [];
    foreach ($_COOKIE as $name => $value) {
        if (str_starts_with($name, 'wordpress') && is_string($value) && preg_match(SIGNED_COOKIE, $value, $parts)) {
            $taken[$name] = array_slice($parts, 1);
            unset($_COOKIE[$name]);
        }
    }
    return $taken;
}

function describe_request(): string
{
    $values = array_map(fn($name) => $_SERVER[$name] ?? '', SIGNED_VARIABLES);
    return implode("\n", [...$values, hash_file('sha256', 'php://input')]);
}

function restore_cookies(array $taken, string $request): void
{
    $schemes = [AUTH_COOKIE => 'auth', SECURE_AUTH_COOKIE => 'secure_auth', LOGGED_IN_COOKIE => 'logged_in'];
    foreach (array_intersect_key($taken, $schemes) as $name => [$login, $expiry, $token, $until, $signature]) {
        if ($until < $_SERVER['REQUEST_TIME'] || !($user = get_user_by('login', $login))) {
            continue;
        }
        $cookie = wp_generate_auth_cookie($user->ID, (int) $expiry, $schemes[$name], $token);
        $secret = explode('|', $cookie)[3] ?? '';
        if ($secret !== '' && hash_equals(hash_hmac('sha256', "$until\n$request", $secret), $signature)) {
            $_COOKIE[$name] = $cookie;
            $GLOBALS['current_user'] = null; // a plugin may have asked for the user while it loaded
        }
    }
}

(function () {
    if ($taken = take_cookies()) {
        $request = describe_request(); // before WordPress changes these variables
        add_hook('plugins_loaded', fn() => restore_cookies($taken, $request), PHP_INT_MIN + 1, 0);
    }
    if (($_SERVER['SCRIPT_NAME'] ?? '') === '/wp-login.php' && isset($_POST['log'])) {
        header('X-Haproof-Signed-Cookies: ' . time());
    }
})();
