# shellcheck shell=sh
# Uses the current folder on one worker as WordPress will. The file server has written `first`.
# The caller defines `problem`, which exits.
{ echo written > a && test -w a; } || problem write
test "$(stat -c %u a)" = "$(stat -c %u first)" || problem owner
for mode in 600 644; do { chmod $mode a && test "$(stat -c %a a)" = $mode; } || problem modes; done
test ! -e A || problem case
mv a b || problem rename
ln b c || problem link
timeout -s KILL 30 flock 9 9>> b || problem lock
