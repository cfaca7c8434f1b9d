# shellcheck shell=bash
# For each line that it reads, prints one line with the name and the content of each file in the arguments.
# The loop starts no program.
while read -r _; do
  for file; do
    mapfile -t lines < "$file" && printf '%s ' "$file" "${lines[@]}"
  done
  echo
done
