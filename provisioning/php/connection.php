<?php
/** Opens a connection to the site's database server, beside that of WordPress. */

namespace Haproof;

/** Also before wp-config.php has run. Throws mysqli_sql_exception, whichever mode of reporting a plugin has chosen. */
function connect(int $timeout_s): \mysqli
{
    $read = fn($name) => defined($name) ? constant($name) : (string) getenv("WORDPRESS_$name");
    preg_match('~^(.*?)(?::(\d+))?(?::(/.*))?$~', $read('DB_HOST'), $parts, PREG_UNMATCHED_AS_NULL);
    [, $host, $port, $socket] = $parts;
    $connection = mysqli_init();
    $connection->options(MYSQLI_OPT_CONNECT_TIMEOUT, $timeout_s);
    $connection->options(MYSQLI_OPT_READ_TIMEOUT, $timeout_s);
    $connection->options(MYSQLI_INIT_COMMAND, 'SET autocommit = 1');
    [$user, $password] = [$read('DB_USER'), $read('DB_PASSWORD')];
    if (!@$connection->real_connect($host, $user, $password, null, (int) $port ?: null, $socket)) {
        throw new \mysqli_sql_exception((string) $connection->connect_error, $connection->connect_errno);
    }
    return $connection;
}
