# shellcheck shell=sh
# See `facts.DisksToMount`. The arguments are a list of units, and then pairs of a directory and its device.
units=$1
shift

while test $# != 0; do
    if ! mountpoint -q "$1"; then
        # shellcheck disable=SC2086  # one word for each unit
        systemctl is-active -q $units || echo "$1"
    else
        # The count of blocks times their size, and half a GiB: a file system can end a little before its disk.
        size=$(($(tune2fs -l "$2" | sed -n 's/^Block [cs][a-z]*: *//p' | paste -sd '*') + 536870912))
        if test "$size" -lt "$(blockdev --getsize64 "$2")"; then echo "$1"; fi
    fi
    shift 2
done
