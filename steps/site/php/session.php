<?php
/** A page that counts a visitor's requests in a PHP session. With `?end`, it deletes the session. */

session_start();
$_SESSION['requests'] = ($_SESSION['requests'] ?? 0) + 1;
echo $_SESSION['requests'];
if (isset($_GET['end'])) {
    session_destroy();
}
