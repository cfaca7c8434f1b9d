# shellcheck shell=sh
# Gives a guest's root file system its name, its network settings, and the CA of the lab's Internet, if there is one.
set -eu
name=$1 interfaces=$2 ca_certificate=$3 ca_file=$4
shift 4 # the rest are name servers
echo "$name" > /etc/hostname
mkdir -p /etc/network /etc/sudoers.d
# The image is built without dpkg's syncs, for speed. A machine has them, as Debian's image does.
grep -rlx force-unsafe-io /etc/dpkg/dpkg.cfg.d | xargs -r sed -i '/^force-unsafe-io$/d'
printf %s "$interfaces" > /etc/network/interfaces
rm -f /etc/resolv.conf
printf 'nameserver %s\n' "$@" > /etc/resolv.conf
if [ -n "$ca_certificate" ]; then
    printf %s "$ca_certificate" > "$ca_file"
    # The same link as update-ca-certificates(8) creates, but that program would take a second of each boot.
    ln -sf "$ca_file" /etc/ssl/certs/haproof-lab.pem
fi
