# shellcheck shell=sh
# Runs in the root of the image. The arguments are the units to mask.
set -eu
# Set aside before the package comes that brings it: where the kernel has no NFS client, the real one mounts nothing.
dpkg-divert --quiet --local --no-rename --divert /sbin/mount.nfs.kernel --add /sbin/mount.nfs
chmod 755 /usr/sbin/mount.nfs
useradd --create-home --shell /bin/bash --password '*' debian
echo 'debian ALL=(ALL) NOPASSWD:ALL' > /etc/sudoers.d/90-debian
chmod 440 /etc/sudoers.d/90-debian
systemctl enable shared-mounts.service ssh.service
systemctl mask "$@"
rm -f /etc/ssh/ssh_host_* /etc/machine-id /var/lib/dbus/machine-id
: > /etc/machine-id
