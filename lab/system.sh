#!/bin/sh
# Exits with 1, and says what to do, unless the lab runs on this system. A shell script: Python may not be installed yet.
# Arguments, for tests: the file os-release(5), and the processor.
release=${1:-/etc/os-release}
processor=${2:-$(command -p uname -m)}
VERSION_CODENAME='' DEBIAN_CODENAME='' UBUNTU_CODENAME='' PRETTY_NAME=$(command -p uname -s)
# shellcheck source=/dev/null
[ ! -r "$release" ] || . "$release"

if [ "$processor" != x86_64 ]; then
    echo "The lab needs an x86-64 processor, and this one is $processor. An emulated one"
    echo "is too slow for drills: use another computer, with Debian 12 or 13."
    exit 1
fi
for name in "$VERSION_CODENAME" "$DEBIAN_CODENAME" "$UBUNTU_CODENAME"; do
    case $name in bookworm | trixie | noble) exit 0 ;; esac
done
cat <<END
This is $PRETTY_NAME.
The lab needs Debian 12 or 13, or Ubuntu 24.04. With Lima (lima-vm.io), this
command creates a virtual machine for it; \`limactl shell haproof\` enters it:
  limactl start --name=haproof --cpus=4 --memory=12 --disk=60 template:debian-13
END
exit 1
