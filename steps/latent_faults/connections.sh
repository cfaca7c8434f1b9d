# shellcheck shell=sh
# Connects to each ADDRESS:PORT in the arguments. Prints the argument and the error if two attempts fail: on a busy
# machine, one may time out.
attempt() {
    said=$(LC_ALL=C timeout 5 bash -c ": < /dev/tcp/${1%:*}/${1##*:}" 2>&1)
}

for place; do
    attempt "$place" || attempt "$place" || { said=${said##*: }; echo "$place ${said:-no response}"; } &
done
wait
