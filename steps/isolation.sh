# shellcheck shell=sh
# Opens a connection to port 22 of each address in the arguments. A refused connection is an answer too; bash prints
# the error.
for address; do
    (error=$(timeout 2 bash -c "exec 3<>/dev/tcp/$address/22" 2>&1); echo "$address exit $? $error" | head -1) &
done
wait
