<?php
/** An owner's drop-in. */

class OwnDatabase extends wpdb
{
}

$wpdb = new OwnDatabase(DB_USER, DB_PASSWORD, DB_NAME, DB_HOST);
