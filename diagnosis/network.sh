# shellcheck shell=sh
# Prints the replicas that this node does not reach, its kernel settings, and what may be in the way of packets.
# Arguments: the seconds for a connection, the settings' names in one argument, and each replica as NODE=ADDRESS.
limit_s=$1 settings=$2
shift 2
for replica; do
    timeout "$limit_s" bash -c ": < /dev/tcp/${replica#*=}/80" || echo "unreached ${replica%%=*}" &
done
# shellcheck disable=SC2086 # several names
sysctl $settings | sed 's/^/setting /'
# Rules that drop packets, without those of Kubernetes, its network plugin and a build.
nft list ruleset 2> /dev/null | awk '/^table/ {table = $3} /^\tchain/ {chain = $2}
    /drop|reject/ && chain !~ /^(KUBE|FLANNEL|CNI)/ && table !~ /^haproof_(page_cache|speaker)$/ {
        print "rule table " table ", chain " chain ":", $0}'
iptables-legacy-save -t filter 2> /dev/null | grep -E 'DROP|REJECT' | grep -vE 'KUBE|FLANNEL|CNI' | sed 's/^/rule /'
ip -brief link show flannel.1 2>&1 | grep -v ',UP' | sed 's/^/rule /'
wait
