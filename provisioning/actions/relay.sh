# shellcheck shell=bash
# Arguments: the site's host, and crictl's options that select its Pods.
# Runs on a worker: connects to a replica there, prints one line break, and then passes bytes until a side closes.
# A replica that lacks its files or its database connects a second late, so a replica on another worker is preferred.
for pod in $(crictl pods -q --state ready "${@:2}"); do
  address=$(crictl inspectp -o go-template --template '{{.status.network.ip}}' "$pod")
  curl -sf --noproxy '*' --max-time 3 -o /dev/null -H "Host: $1" "http://$address/wp-login.php" || sleep 1
  exec 3<>"/dev/tcp/$address/80" || continue
  echo
  exec 4<&0
  cat <&4 >&3 &
  cat <&3 &
  wait -n
  # shellcheck disable=SC2046 # one word for each process
  kill $(jobs -p)
  exit
done
echo 'no replica accepts connections' >&2
