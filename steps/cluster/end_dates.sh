# shellcheck shell=sh
# Prints when each certificate expires: those of kubeadm and etcd, the client certificates in kubeconfig files, and the
# one that kubelet renews. Not kubelet's serving certificate: it is self-signed, and the API server does not verify it.
cd /etc/kubernetes || true # kubelet's certificate is in another folder
for file in pki/*.crt pki/etcd/*.crt /var/lib/kubelet/pki/kubelet-client-current.pem; do
    test ! -e "$file" || echo "$file: $(openssl x509 -noout -enddate -in "$file" 2>&1 | head -1)"
done
for file in *.conf; do
    data=$(sed -n 's/.*client-certificate-data: //p' "$file")
    test -z "$data" || echo "$file: $(echo "$data" | base64 -d | openssl x509 -noout -enddate 2>&1 | head -1)"
done
