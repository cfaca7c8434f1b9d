# shellcheck shell=sh
# Prints the state of a machine's services, its listening ports, and the journal of services that do not run.
# Arguments: `all` for the journal of running services too, or an empty word; and the services' units.
journals=$1
shift
systemctl show -p LoadState -p ActiveState -p SubState -- "$@"
ss -Hltn
for unit; do
    [ "$journals" != all ] && systemctl is-active -q "$unit" && continue
    journalctl -u "$unit" -n 30 --since -10min --no-pager -q -o cat | sed "s/^/journal $unit /"
done
