# shellcheck shell=sh
# Prints the mounts now and at boot, the exports, and the disks whose write cache gets no flushes.
sed 's/^/now /' /proc/mounts || exit
sed -n 's/^[[:space:]]*\([^#[:space:]]\)/boot \1/p' /etc/fstab
sed 's/^/export /' /var/lib/nfs/etab
# /proc/mounts leaves out the options that a file system of ext4 has as its own defaults.
findmnt --raw --noheadings --types ext3,ext4 --options rw --output MAJ:MIN,TARGET | while read -r number target; do
    name=$(basename "$(readlink "/sys/dev/block/$number")")
    grep -qsx nobarrier "/proc/fs/ext4/$name/options" && echo "now $name $target ext4 nobarrier"
done
for disk in /sys/block/*; do
    grep -qsx 'write through' "$disk/queue/write_cache" &&
        grep -qs '^write back' "$disk/cache_type" "$disk"/device/scsi_disk/*/cache_type && echo "unflushed ${disk##*/}"
done
true
