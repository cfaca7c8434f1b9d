# shellcheck shell=sh
# Removes the page cache from its machine, and can run again after an interruption.
# The remaining arguments are the files to delete before the package is purged.
set -e
connector_drop_in=$1 tunnel_listener=$2 unit=$3 resets_unit=$4 mount_unit=$5
crawler_unit=$6 log_unit_file=$7 crawler_timer_file=$8
shift 8

# The connector must not be bound to the cache when that stops; it keeps its connections to the cache for a few seconds
# after the tunnel's rules have changed.
rm -f "$connector_drop_in"
systemctl daemon-reload
for _ in $(seq 30); do
    test -n "$(ss -Htn state established dst "$tunnel_listener")" || break
    sleep 1
done
systemctl disable --quiet --now "$unit" keepalived || true
systemctl disable --quiet --now "$resets_unit" || true
systemctl stop "$mount_unit" || true
rm -f /etc/keepalived/keepalived.conf "$@"
rm -rf "/var/lib/private/${crawler_unit:?}" "/var/lib/${crawler_unit:?}"
! dpkg --status varnish > /dev/null 2>&1 || DEBIAN_FRONTEND=noninteractive apt-get purge --yes varnish
rm -f "$log_unit_file" "$crawler_timer_file"
