<?php
$wp_rewrite->set_permalink_structure($arguments[0]);
delete_option('rewrite_rules'); // the next request makes them, with those of all plugins
return null;
