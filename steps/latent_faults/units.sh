# shellcheck shell=sh
# For each unit in the arguments, prints `unit NAME` and the unit's files, and then its environment files.
for unit; do
    text=$(systemctl cat "$unit.service" 2> /dev/null) || continue
    printf '\n=== unit %s\n%s\n' "$unit" "$text"
    for file in $(printf '%s\n' "$text" | sed -n 's/^EnvironmentFile *= *-\?//p'); do
        test -e "$file" || continue
        printf '\n=== file %s\n' "$file"
        # Files that only root may read have secrets.
        find -L "$file" -perm -o=r -exec cat {} \;
    done
done
