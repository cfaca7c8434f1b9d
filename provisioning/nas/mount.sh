# shellcheck shell=sh
# Mounts places of a NAS below `folder` until the shell exits, and enters `folder`. The caller defines `problem`.
# Each place has four further arguments: a name without spaces, the source, the server, and the options.
set -eu
folder=$1 timeout_s=$2
shift 2

mount_points=
trap 'cd /; umount -cil $mount_points 2> /dev/null || true' EXIT
trap 'exit 1' HUP PIPE TERM
while test $# != 0; do
    mount_points="$mount_points $folder/$1"
    mkdir -p "$folder/$1"
    LC_ALL=C timeout -s KILL "$timeout_s" mount -t nfs -o "$4" "$2" "$folder/$1" || problem mount "$3"
    shift 4
done
cd "$folder"
