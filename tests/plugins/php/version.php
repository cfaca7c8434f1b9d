<?php
return get_bloginfo('version');
