<?php
/** A must-use plugin: Wordfence's firewall has an HTTP client of its own, and must call nobody. */

define('WFWAF_ENABLED', false);
