<?php
/** Activates the plugin in a folder; returns its error, if any. */

[$folder] = $arguments;
$error = activate_plugin("$folder/" . array_key_first(get_plugins("/$folder")));
return is_wp_error($error) ? $error->get_error_message() : null;
