<?php
$wp_rewrite->set_permalink_structure($arguments[0]);
return null;
