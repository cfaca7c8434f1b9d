<?php
/** Visitors change replicas with each request, so all replicas share PHP's sessions. */

namespace Haproof;

ini_set('session.save_path', '/var/www/html/.haproof-sessions'); // Apache serves no hidden folder
// One in a hundred starts of a session deletes the expired ones.
ini_set('session.gc_probability', '1');
ini_set('session.gc_divisor', '100');
