# shellcheck shell=sh
# Runs each argument as a ban, and prints how many copies the ban has removed, or ? if that takes too long to count.
# A ban is in force at once. The ban lurker, which `ban.list` wakes, then removes the copies and marks it with C.
count() { varnishstat -1 -f 'MAIN.bans*_obj_killed' | awk '{ sum += $2 } END { print sum }'; }
settle() {
    for _ in $(seq 20); do
        varnishadm ban.list | grep -Eq '^[0-9.]+ +[0-9]+ +-' || return 0
        sleep 0.1
    done
    return 1
}
remove() {
    settle || true
    before=$(count)
    varnishadm "$1" > /dev/null || return
    if settle; then echo $(($(count) - before)); else echo '?'; fi
}
for ban; do remove "$ban" || exit; done
