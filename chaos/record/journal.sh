# shellcheck shell=sh
# Prints the problems in a machine's journal. Arguments: the start and the end in Unix time, and the most lines.
# kubelet, containerd and keepalived log everything with one priority, so the text decides, too. Of lines that differ
# only in their numbers, the first three are kept.
since=$1 until=$2
show() { journalctl --since "@$since" --until "@$until" --utc -q --no-pager --no-hostname -o short-iso "$@"; }
{ show -p warning; show | grep -iE 'error|fail|timed out|Entering [A-Z]+ STATE|: [EWF][0-9]{4} '; } |
  grep -v ' sudo\[' | sort -u | awk '{ text = $0; gsub(/[0-9]+/, "", text) } ++seen[text] <= 3' | head -n "$3"
