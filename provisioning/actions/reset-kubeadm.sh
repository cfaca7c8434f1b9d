# shellcheck shell=sh
# Resets a machine on which kubeadm was interrupted. If an earlier build was killed, its kubeadm may still run: this
# script waits for it. Commands that follow in the same shell keep the lock, and do not run on a finished node.
wait_s=$1 marker=$2 cri_socket=$3 kubeconfig=$4

exec 9>/run/haproof-kubeadm
flock --wait "$wait_s" 9 || { echo "another kubeadm is still running here" >&2; exit 75; }
if [ -e "$marker" ]; then
    kubeadm reset --force --cri-socket "$cri_socket" 9>&- && rm -rf /etc/cni/net.d/*
elif [ -e "$kubeconfig" ]; then
    exit 0
fi
