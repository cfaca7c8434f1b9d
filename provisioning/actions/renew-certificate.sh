# shellcheck shell=sh
# Renews the API server's certificate if it does not name the endpoint, and waits until the server uses it. Standard
# input has kubeadm's configuration. kubeadm writes the new key and certificate to a temporary folder first, so that an
# interruption leaves a pair that fits. The API server reloads them by itself. A restart would be dangerous: if nodes
# cannot reach the API for 40 s, they count as failed, and so do all replicas of the site.
set -e
pki=$1 endpoint=$2 address=$3

names_endpoint() { openssl x509 -noout -checkip "$endpoint" | grep -q 'does match'; }
if ! names_endpoint < "$pki/apiserver.crt"; then
    umask 077
    new=$(mktemp -d)
    trap 'rm -rf "$new"' EXIT
    cp "$pki/ca.crt" "$pki/ca.key" "$new"
    sed "s|^certificatesDir: .*|certificatesDir: $new|" > "$new/config"
    kubeadm init phase certs apiserver --config "$new/config"
    chmod 644 "$new/apiserver.crt"
    mv "$new/apiserver.key" "$new/apiserver.crt" "$pki"
fi
until openssl s_client -connect "$address:6443" < /dev/null 2> /dev/null | names_endpoint; do sleep 1; done
