<?php
/** A page that counts a visitor's requests in a PHP session. With `?end`, it deletes the session. */

session_start();
usleep(100000); // so that simultaneous requests overlap
$_SESSION['requests'] = ($_SESSION['requests'] ?? 0) + 1;
echo $_SESSION['requests'];
if (isset($_GET['end'])) {
    session_destroy();
}
