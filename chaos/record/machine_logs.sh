# shellcheck shell=sh
# Prints the problems in a machine's logs. Arguments: the start and the end in Unix time, the most lines of each kind,
# and the folder of the Pods' logs.
since=$1 until=$2

# kubelet, containerd and keepalived log everything with one priority, so the text decides, too. Of lines that differ
# only in their numbers, the first three are kept.
show() { journalctl --since "@$since" --until "@$until" --utc -q --no-pager --no-hostname -o short-iso "$@"; }
{ show -p warning; show | grep -iE 'error|fail|timed out|Entering [A-Z]+ STATE|: [EWF][0-9]{4} '; } |
  grep -v ' sudo\[' | sort -u | awk '{ text = $0; gsub(/[0-9]+/, "", text) } ++seen[text] <= 3' | head -n "$3"

# Responses with HTTP 5xx are only counted, because a line of an access log has a visitor's address and query.
# The container runtime begins each line with the local time.
[ -d "$4" ] || exit 0
find "$4" -name '*.log*' ! -name '*.gz' -newermt "@$since" -exec grep -aHE ' HTTP/[0-9.]+" 5[0-9]{2} ' {} + |
  sed -nE 's#^[^:]*/[^/:_]+_([^/:_]+)_[^/:]+/[^/:]+/[^/:]+:(.{19})[^"]*"([^"\\]|\\.)*" (5[0-9]{2}) .*#\2 \1 \4#p' |
  sort | awk -v since="$(date -d "@$since" +%FT%T)" -v until="$(date -d "@$until" +%FT%T)" -v zone="$(date +%z)" '
    since <= $1 && $1 <= until { key = "Pod " $2 ": HTTP " $3; if (!count[key]++) first[key] = $1; last[key] = $1 }
    END { for (key in count) print first[key] zone, key ", count " count[key] ", last at " last[key] zone }' |
  sort | head -n "$3"
