# shellcheck shell=sh
# Prints the sources that cannot be read, a simulation of the upgrade, and `restart_due` if a restart is due.
# The remaining arguments are apt's command for the upgrade.
unread_prefix=$1 restart_due=$2 installing=$3
shift 3

# Without `--error-on`, a source that cannot be reached would look like one without updates. Its old lists are deleted,
# because one package that cannot be downloaded would stop all others.
if ! output=$(LC_ALL=C apt-get update --error-on=any 2>&1); then
    unread=$(echo "$output" | sed -n 's|^E: Failed to fetch \([^ ]*/\).*|\1|p')
    if test -z "$unread" || ! echo "$output" | grep -qE '^(Hit|Get):'; then echo "$output" >&2; exit 1; fi
    for source in $unread; do
        echo "$unread_prefix$source"
        # shellcheck disable=SC2016  # apt replaces these fields
        apt-get indextargets --format '$(FILENAME) $(URI)' | grep -F " $source" | cut -d ' ' -f 1 | xargs rm -f
    done
fi
apt-get --simulate "$@" || exit
if test -e "$restart_due" || test -e "$installing"; then echo "$restart_due"; fi
