# shellcheck shell=bash
# The checks of an SshProbe: prints one line for each line that it reads. Starting a program costs time, so the checks
# use bash's own TCP and UDP. The arguments are one of:
#   replica PATH HOST CRICTL_OPTION...
#   read | write VOLUME_PATTERN NOT_MOUNTED_MESSAGE [COMMAND_PREFIX...]
#   dns SERVER
kind=$1
shift

# A search starts programs that take a tenth of a second of CPU time, so two seconds pass between searches. Three
# workers that search without a pause keep a small host busy when the host starts again.
searched=-2
find_replica() {
  [[ $kind == replica ]] && ((SECONDS >= searched + 2)) || return 0
  local id
  id=$(crictl pods -q --state ready "${@:3}" | head -n 1)
  address=$(test -z "$id" || crictl inspectp -o go-template --template '{{.status.network.ip}}' "$id")
  searched=$SECONDS
}

check_replica() {
  test "$address" || { echo 'no replica is ready here'; return 1; }
  exec 3<>"/dev/tcp/$address/80" || return 1
  printf 'GET %s HTTP/1.0\r\nHost: %s\r\n\r\n' "$1" "$2" >&3
  read -r -t 4 line <&3 || { echo 'no response within 4 s'; return 1; }
  [[ $line == *' 200 '* ]] || { echo "$line"; return 1; }
}

file=.haproof-probe-$HOSTNAME
enter_volume() {
  # shellcheck disable=SC2086  # the pattern must expand
  set -- $1
  cd "$1" 2>/dev/null || return 1
}

check_read() {
  enter_volume "$1" || { echo "$2"; return 1; }
  test ! -e ".haproof-no-$RANDOM$RANDOM" # a new name, so that the server must be asked and no cache responds
}

check_write() {
  enter_volume "$1" || { echo "$2"; return 1; }
  "${@:3}" dd if=/dev/urandom of="$file" bs=64 count=1 conv=fsync status=none
}

# Asks for the address of kube-dns.kube-system.svc.cluster.local (RFC 1035, section 4.1).
check_dns() {
  local header='\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00'
  local name='\x08kube-dns\x0bkube-system\x03svc\x07cluster\x05local\x00'
  exec 3<>"/dev/udp/$1/53" || return 1
  printf '%b' "$header$name"'\x00\x01\x00\x01' >&3
  read -r -t 2 -N 1 _ <&3 || { echo 'no response within 2 s'; return 1; }
}

find_replica "$@"
while read -r _; do
  if output=$("check_$kind" "$@" 2>&1); then
    echo ok
  else
    echo "${output:-failed}" | head -n 1
    find_replica "$@"
  fi
done
[[ $kind != write ]] || { enter_volume "$1" && "${@:3}" rm -f "$file"; }
