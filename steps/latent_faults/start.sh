# shellcheck shell=sh
# Prints why a unit would not start, each line after the unit's name; nothing if it would.
# Arguments: that name; the paths that the unit needs, one in each line; the word to print if the dry run times out;
# a pattern of the dry run's output that means valid settings, or an empty word; and the dry run's command, if any.
name=$1 required=$2 late=$3 valid=$4
shift 4
{
    printf '%s\n' "$required" | while IFS= read -r path; do
        test -z "$path" || test -e "$path" || echo "missing: $path"
    done
    said=$(systemd-analyze verify --man=no "$name.service" 2>&1) || echo "$said"
    said=$("$@" 2>&1)
    case $? in
    0) ;;
    124) echo "$late" ;; # of timeout
    *) { test -n "$valid" && echo "$said" | grep -q "$valid"; } || echo "${said:-no message}" ;;
    esac
} < /dev/null | tail -n 40 | sed "s/^/$name /"
