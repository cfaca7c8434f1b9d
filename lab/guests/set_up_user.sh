# shellcheck shell=sh
# Lets a user of a guest log in with SSH keys, and become root. The password's hash may be empty.
set -eu
user=$1 keys=$2 password_hash=$3
id "$user" || useradd --create-home --shell /bin/bash --password '*' "$user"
home=$(getent passwd "$user" | cut -d: -f6)
install -d -m 700 -o "$user" -g "$(id -g "$user")" "$home/.ssh"
printf %s "$keys" > "$home/.ssh/authorized_keys"
chmod 600 "$home/.ssh/authorized_keys"
chown "$user:" "$home/.ssh/authorized_keys"
[ -z "$password_hash" ] || usermod --password "$password_hash" "$user"
if [ "$user" != root ]; then
    echo "$user ALL=(ALL) NOPASSWD:ALL" > "/etc/sudoers.d/90-$user"
    chmod 440 "/etc/sudoers.d/90-$user"
fi
