#!/bin/sh
set -e
getent group mysql >/dev/null || groupadd --system mysql
getent passwd mysql >/dev/null || \
    useradd --system --gid mysql --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin mysql
install -d -o mysql -g mysql -m 750 /var/lib/mysql /var/lib/mysql-files
[ -n "$(ls -A /var/lib/mysql)" ] || mysqld --initialize-insecure --user=mysql
deb-systemd-helper enable mysql.service
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    deb-systemd-invoke start mysql.service || true
fi
