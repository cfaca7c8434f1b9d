# shellcheck shell=sh disable=SC2086  # each argument is a list of words
# Runs in the root of the image. The arguments are the packages to purge, and the paths to delete.
set -eu
a2enmod --quiet expires remoteip rewrite
for program in apache2 cli; do
    rm /etc/php/8.2/$program/php.ini
    ln -s /etc/php/8.2/mods-available/wordpress.ini /etc/php/8.2/$program/conf.d/90-wordpress.ini
done
dpkg --purge --force-depends $1
mkdir -p /usr/src
cp -RL /usr/share/wordpress /usr/src/wordpress
rm -f /usr/src/wordpress/wp-config.php /usr/src/wordpress/.htaccess
rm -rf $2 /var/www/html
install -d /var/log /var/log/apache2 /var/cache
ln -s /dev/stderr /var/log/apache2/error.log
ln -s /dev/stdout /var/log/apache2/access.log
ln -s /dev/stdout /var/log/apache2/other_vhosts_access.log
install -d -o www-data -g www-data /var/www/html
