# shellcheck shell=sh
# Prints a line for each problem of the next boot.
# Arguments: the folder of static Pods, or an empty word; then patterns of the files that the machine needs.
manifests=$1 named=
shift
table=$(mktemp -p /run)
# An entry with `nofail` does not stop a boot.
grep -sv nofail /etc/fstab > "$table"
findmnt --verify --tab-file "$table" 2>&1 | sed -nE 's,^ *(\[E\] (.*)|\[W\] (unreachable source.*)),/etc/fstab: \2\3,p'
rm -f "$table"
grep -hE '^(/opt/|(/usr)?/s?bin/|(/usr)?/lib/.*\.so[.0-9]*$)' /var/lib/dpkg/info/*.list | while read -r path; do
    test -e "$path" -o -L "$path" || echo "$path of an installed package missing"
done | head -n 5
if [ -n "$manifests" ]; then
    named=$(grep -ohE '/etc/kubernetes/[^ ,]+\.(crt|key|pub|conf|yaml)$' "$manifests"/*.yaml | sort -u)
fi
patterns=$*
for path in $patterns $named; do
    if ! test -s "$path"; then
        echo "$path missing or empty"
    elif stat -f -c %T "$path" | grep -qE 'tmpfs|ramfs'; then
        echo "$path in memory only"
    fi
done
