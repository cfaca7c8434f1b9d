# shellcheck shell=sh
# Writes the controller manager's manifest from kubeadm's configuration in standard input.
# kubelet replaces the controller manager when its manifest changes, up to 20 s later. The script waits for that,
# because a drill that follows the build takes its limits from the flags of the Pod.
set -e
read_pod() {
    kubectl --kubeconfig /etc/kubernetes/admin.conf --namespace kube-system --request-timeout 5s get pod \
        "kube-controller-manager-$(hostname -s)" --output 'jsonpath={.metadata.uid}' < /dev/null || true
}
former=$(read_pod)
kubeadm init phase control-plane controller-manager --config /dev/stdin
for _ in $(seq 90); do
    case $(read_pod) in '' | "$former") sleep 1 ;; *) exit 0 ;; esac
done
echo "kubelet has not replaced the controller manager after its manifest changed" >&2
exit 1
