#!/bin/sh
# The steps that copy the site's files: STEP FROM TO [SINCE_FROM SINCE_TO]. Each can run again.
set -eu
export LC_ALL=C
step=$1 from=$2 to=$3
reserve_kib=$((RESERVE_BYTES / 1024)) # a variable of its environment

fail() {
    echo "$*" >&2
    exit 1
}

# Synology adds @eaDir to folders, and NFS renames a deleted file to .nfs… while it is open.
copy() {
    rsync --recursive --links --hard-links --perms --times --omit-dir-times --omit-link-times --info=nonreg0 \
        --exclude=lost+found --exclude=@eaDir --exclude='.nfs[0-9a-f][0-9a-f][0-9a-f][0-9a-f]*' "$@" "$from/" "$to/"
}

copy_from_live_site() {
    copy --delete "$@" || [ $? = 24 ] # files have vanished
}

# A time before the last change in a folder, by the clock of its server.
read_since() {
    echo $(($(find "$1" -ignore_readdir_race -printf '%Cs\n' | sort -n | tail -n 1) - 1))
}

list_changed() {
    find "$1" \( -name lost+found -o -name @eaDir \) -prune -o -type f -newerct "@$2" -printf '%P\0'
}

# Compares the content of the files that have changed on either side since the copy from the live site.
copy_changed() {
    list=$(mktemp)
    list_changed "$from" "$since_from" > "$list"
    list_changed "$to" "$since_to" >> "$list"
    copy --checksum --from0 --files-from="$list" --ignore-missing-args "$@"
    rm "$list"
}

measure_kib() {
    du -sk --apparent-size "$1" 2> /dev/null | cut -f 1
}

require_room() {
    needed_kib=$((($(measure_kib "$from") - $(measure_kib "$to")) * 11 / 10 + reserve_kib))
    free_kib=$(($(stat -f -c '%a * %S' "$to") / 1024))
    [ $needed_kib -le $free_kib ] ||
        fail "$1 has $((free_kib / 1024)) MiB free; the files and a reserve need $((needed_kib / 1024)) MiB"
}

case $step in
    set-aside) # as root: empties FROM, and keeps its files in TO
        [ -n "$(find "$from" -mindepth 1 ! -name lost+found -print -quit)" ] || exit 0
        mkdir -p "$to"
        [ "$(stat -c %d "$from")" = "$(stat -c %d "$to")" ] || require_room "$to, for the old files of $from,"
        rsync --archive --hard-links --link-dest="$from" "$from/" "$to/"
        sync -f "$to"
        find "$from" -mindepth 1 ! -type d -delete
        find "$from" -mindepth 1 -type d ! -name lost+found -delete 2> /dev/null || true # some may be mount points
        ;;
    copy)
        require_room "$4"
        since_from=$(read_since "$from")
        copy_from_live_site
        echo "$since_from $(read_since "$to")"
        ;;
    compare)
        copy_from_live_site --checksum
        ;;
    finish)
        since_from=$4 since_to=$5
        copy --delete --modify-window=-1
        copy_changed
        sync -f "$to"
        ;;
    verify)
        since_from=$4 since_to=$5
        differences=$(copy --delete --dry-run --out-format='%n' && copy_changed --dry-run --out-format='%n')
        [ -z "$differences" ] || fail "the copy differs from the site in $(echo "$differences" | head -n 1)"
        chmod 755 "$to" # the NAS squashes root, which starts each replica there
        ;;
esac
