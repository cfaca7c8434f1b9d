# shellcheck shell=sh
# Installs packages with MySQL's apt source. Arguments: the source's public key, the source's line, and the packages.
set -e
mkdir -p /etc/apt/keyrings
printf '%s\n' "$1" > /etc/apt/keyrings/mysql-apt-keyring.asc
printf '%s\n' "$2" > /etc/apt/sources.list.d/mysql.list
shift 2
export DEBIAN_FRONTEND=noninteractive
apt-get -o DPkg::Lock::Timeout=300 -qq update
apt-get -o DPkg::Lock::Timeout=300 -qq install --no-install-recommends "$@" > /dev/null
