# shellcheck shell=sh
# Moves the content of `source` to `export`, which also gets the time of `source`, and its owner and mode unless it is
# on a NAS. There, a folder moves only if it is writable.
set -e
source=$1 export=$2

test "$(id -u)" = 0 || find "$source" -maxdepth 1 -type d ! -perm -u+w -exec chmod u+w -- {} +
find "$source" -mindepth 1 -maxdepth 1 ! -name lost+found -exec mv -t "$export" -- {} +
if test "$(id -u)" = 0; then
    chown --reference="$source" "$export"
    chmod --reference="$source" "$export"
fi
touch --reference="$source" "$export"
