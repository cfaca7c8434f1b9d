<?php
[$title] = $arguments;
return wp_insert_post(['post_title' => $title, 'post_status' => 'publish']);
