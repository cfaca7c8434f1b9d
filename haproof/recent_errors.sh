# shellcheck shell=sh
# Prints the versions, the free space, the failed units and the latest errors of a machine.
grep PRETTY_NAME /etc/os-release
uname -r
df -hl -x tmpfs -x overlay
dpkg-query -W 'kube*' 'cri-tools' 'containerd*' 'mysql-cluster*' 'keepalived' 'varnish' 2> /dev/null | grep "$(printf '\t')."
systemctl --failed --no-legend --plain
journalctl --quiet --no-pager --utc --since -24h --priority warning --lines 60
journalctl --quiet --no-pager --utc --since -24h --lines 3000 --unit 'kubelet*' --unit 'containerd*' \
    --unit 'ndb*' --unit 'mysql*' --unit 'haproof*' --unit 'cloudflared*' | grep -iE 'error|fail' | tail -n 40
