# shellcheck shell=sh
# Imports a dump into a new MySQL server, and starts the web server of the restored site.
# `statements` create the schema and its account. `print_dump` is a command; `serve` is the web server's script.
set -e
socket=$1 schema=$2 statements=$3 print_dump=$4 folder=$5 serve=$6

run_sql() { mysql --no-defaults --socket="$socket" --user=root "$@"; }
systemctl disable --quiet --now mysql 2> /dev/null || true
rm -rf /var/lib/mysql
install -d -o mysql -g mysql /var/lib/mysql /run/mysqld
set -- mysqld --no-defaults --datadir=/var/lib/mysql --secure-file-priv=NULL
"$@" --user=mysql --initialize-insecure
systemd-run --quiet --collect --unit=restored-database --uid=mysql "$@" --socket="$socket" --skip-networking \
    --mysqlx=0 --disable-log-bin --performance-schema=OFF
for _ in $(seq 60); do run_sql -e 'SELECT 1' > /dev/null 2>&1 && break; sleep 1; done
printf '%s\n' "$statements" | run_sql
eval "$print_dump" | run_sql "$schema"
printf %s "$serve" > "$folder/serve"
systemd-run --quiet --collect --unit=restored-site sh "$folder/serve"
for _ in $(seq 30); do curl -s -o /dev/null http://127.0.0.1/ && exit 0; sleep 1; done
echo "the restored site does not respond" >&2
exit 1
