#!/bin/sh
# Behaves like the entrypoint of the official image, weaknesses included: it takes no lock, never completes a partial
# copy, and writes wp-config.php in place.
set -eu
image=/usr/src/wordpress

copy_wordpress() {
    echo >&2 "copying WordPress to $PWD"
    set --
    for path in $image/.htaccess $image/wp-content/*/*/; do
        path=${path#"$image"/}
        [ ! -e "$path" ] || set -- "$@" "--exclude=./${path%/}"
    done
    tar -C $image --owner=www-data --group=www-data "$@" -cf - . | tar -xf -
}

write_config() {
    while IFS= read -r line; do
        case $line in
            *'put your unique phrase here'*)
                line=${line%%put your*}$(head -c 30 /dev/urandom | base64)${line##*phrase here}
                ;;
        esac
        printf '%s\n' "$line"
    done <$image/wp-config-docker.php >wp-config.php
    chown www-data:www-data wp-config.php || true
}

case ${1-} in
    apache2*)
        [ -e index.php ] || [ -e wp-includes/version.php ] || copy_wordpress
        [ -s wp-config.php ] || ! env | grep -q '^WORDPRESS_' || write_config
        ;;
esac
exec "$@"
