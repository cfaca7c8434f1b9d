# shellcheck shell=sh
# Runs the function `change`, and then the function `flush`. Also flushes twice a second meanwhile: the tool that sets
# up Kubernetes syncs nothing, and lets other nodes depend on files written a few seconds before.
while sleep 0.5 && kill -0 $$; do flush; done > /dev/null 2>&1 &
change
code=$?
kill $! 2> /dev/null
flush || test $code != 0 || code=74 # EX_IOERR
exit $code
