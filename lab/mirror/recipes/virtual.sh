# shellcheck shell=sh
set -eu
rm -f /etc/ssh/ssh_host_* /etc/machine-id /var/lib/dbus/machine-id /etc/hostname
: > /etc/machine-id
sed -i /^force-unsafe-io$/d /etc/dpkg/dpkg.cfg.d/*
