# shellcheck shell=sh
# Prints when the last good backup ended, or 0. If the last backup failed, also prints `failed` and its output.
# Arguments: the file that each good backup writes, and the backup's unit.
stat -c %Y "$1" 2> /dev/null || echo 0
systemctl is-failed -q "$2.service" || exit 0
echo failed
journalctl --no-pager -q -o cat -n 20 "_SYSTEMD_INVOCATION_ID=$(systemctl show -p InvocationID --value "$2.service")"
