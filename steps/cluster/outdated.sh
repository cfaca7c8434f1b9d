# shellcheck shell=sh
# Prints each kubeconfig file that is newer than the process that uses it. These two programs load their certificate
# only when they start (kubernetes.io, Certificate Management with kubeadm).
for name in controller-manager scheduler; do
    pid=$(pidof "kube-$name") || continue
    # ps shows whole seconds, and kubeadm starts them in the second in which it writes the files.
    started=$(date -d "$(ps -o lstart= -p "$pid")" +%s)
    find "/etc/kubernetes/$name.conf" -newermt "@$((started + 2))"
done
