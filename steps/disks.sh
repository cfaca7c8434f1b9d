# shellcheck shell=sh
# Prints for each directory the size in bytes of the file system mounted there, if any, and whether boot mounts it too:
# by the script of the service haproof-disks, or by fstab.
# Arguments: that script, and the directories. The caller defines the function `without_nas`.
script=$1
shift
for directory; do
    boot=no
    if systemctl is-enabled --quiet haproof-disks && grep -qs "^mount_disk .* $directory$" "$script" ||
        findmnt --fstab --mountpoint "$directory" > /dev/null; then
        boot=yes
    fi
    # shellcheck disable=SC2046 # the sizes of stacked mounts go into one line
    echo "$directory" $(without_nas findmnt --noheadings --bytes --output SIZE --mountpoint "$directory") "$boot"
done
