<?php
[$password] = $arguments;
wp_install('Plugins', 'editor', 'editor@example.org', true, '', $password);
switch_theme('twentytwentyone');
return wp_insert_user(['user_login' => 'author', 'user_pass' => $password, 'role' => 'author']);
