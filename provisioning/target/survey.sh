# shellcheck shell=sh
# Prints rows of a key, a tab and a value. Reads only disks, so that services need not run.
# The caller defines `without_nas`.
record=$1 restored=$2 nas_record=$3 move_record=$4
rules_unit_file=$5 unfinished=$6 maintenance_lock=$7 upgrading=$8 kubeadm_marker=$9
data_directory=${10}

row() { printf "%s\t%s\n" "$1" "$2"; }
row hostname "$(hostname)"
cat "$record" "$restored" "$nas_record" "$move_record" 2>/dev/null
without_nas df --local --block-size=1M --output=source,size,target |
    sed -n "s|^\(/dev/[^ ]*\)  *|disk\t\1 |p" | sort -u
test -e "$rules_unit_file" && row "page cache" yes
test -e "$unfinished" && row unfinished yes
# shellcheck disable=SC2164  # without this folder, there is no unit to report
cd /etc/systemd/system
for unit in ndb_mgmd ndbmtd mysql cloudflared; do test -e $unit.service && row unit $unit; done
sed -n "s/.*--ndb-nodeid=\([0-9]*\).*/node id\t\1/p" ndb_mgmd.service ndbmtd.service 2>/dev/null
sed -n "s/^ndb-nodeid=/node id\t/p" /etc/mysql/haproof.cnf 2>/dev/null
systemctl is-active --quiet ndbmtd && row runs ndbmtd
sed "s/^/ndb\t/" /etc/mysql/ndb-config.ini 2>/dev/null
sed -n "s|^ *\([0-9.]*\)/[0-9]* dev .*|virtual address\t\1|p" /etc/keepalived/keepalived.conf 2>/dev/null
for directory in "$data_directory"/ndb_*_fs; do test -d "$directory" && row "file system" "$directory"; done
for directory in /var/lib/mysql/*/; do test -d "$directory" && row schema "$(basename "$directory")"; done
export=$(sed -n "s/^ *Path = \(.*\);/\1/p" /etc/ganesha/ganesha.conf 2>/dev/null)
test "$export" || export=$(sed -n "s/^\(\/[^ ]*\) .*/\1/p" /etc/exports 2>/dev/null)
test -e "$nas_record" && export=
test "$export" && row export "$export"
test "$export" && find "$export/wp-content/uploads" -type f -print -quit 2>/dev/null | sed "s/^/upload\t/"
test -e "$maintenance_lock" && ! flock --nonblock --shared "$maintenance_lock" true && row busy yes
cat /run/systemd/resolve/resolv.conf /etc/resolv.conf 2>/dev/null |
    sed -n "/^nameserver *127\./d; s/^nameserver *\([0-9.]*\) *$/name server\t\1/p"
cd /etc/kubernetes 2>/dev/null || exit 0
dpkg-query --show kubelet 2>/dev/null | sed -n "s/^kubelet\t\([0-9]*\.[0-9]*\).*/kubelet version\t\1/p"
# shellcheck disable=SC2012  # the names are those of `releases`
ls "$upgrading" 2>/dev/null | sed "s/^/upgrading\t/"
test -e "$kubeadm_marker" && exit 0
sed -n "s|^ *server: https://\(.*\):6443|endpoint\t\1|p" kubelet.conf 2>/dev/null
cd manifests 2>/dev/null || exit 0
sed -n "s/^ *image: .*kube-apiserver:v\([0-9]*\.[0-9]*\).*/version\t\1/p" kube-apiserver.yaml 2>/dev/null
sed -n "s/^ *image: .*etcd:/etcd\t/p" etcd.yaml 2>/dev/null
sed -n "s/^ *- --cluster-cidr=/pod subnet\t/p" kube-controller-manager.yaml 2>/dev/null
sed -n "s/^ *- --service-cluster-ip-range=/service subnet\t/p" kube-controller-manager.yaml 2>/dev/null
exit 0
