# shellcheck shell=sh
# Prints each PHP or SQL file that matches a pattern, and a NUL after it. The remaining arguments are the folders.
set -e
pattern=$1
shift

export LC_ALL=C
found=$(mktemp)
trap 'rm -f "$found"' EXIT
for folder; do
    test -d "$folder" || continue
    grep -rlZziP --include='*.php' --include='*.sql' "$pattern" "$folder" >> "$found" || test $? = 1
done
# shellcheck disable=SC2016  # the inner shell expands the variable
sort -z "$found" | xargs -0r sh -c 'for file; do cat "$file" && printf "\0" || exit; done' -
