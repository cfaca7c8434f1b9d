#!/bin/sh
# shellcheck disable=SC1091,SC2046,SC2086  # the test writes `settings`, whose values are lists of words
# Sets up one of three equal Debian 12 machines: Kubernetes, MariaDB with Galera, GlusterFS, keepalived and HAProxy.
# Usage, as root: node.sh STEP. The file `settings` beside it has the addresses and passwords.
set -eu
cd "$(dirname "$0")"
. ./settings
export DEBIAN_FRONTEND=noninteractive KUBECONFIG=/etc/kubernetes/admin.conf
self=$(ip -o -4 route get "$MIRROR" | sed 's/.* src \([^ ]*\).*/\1/')
first=${NODES%% *}
# The Go version that built the mirror's kubeadm rejects an address of kubeadm's own check.
kubeadm_options="--ignore-preflight-errors=HTTPProxyCIDR --apiserver-advertise-address=$self"

install_packages() {
    cloud-init status --wait >/dev/null || true  # it holds apt's lock during the first boot
    curl -fsS "http://$MIRROR/core:/stable:/v1.30/deb/Release.key" >/etc/apt/keyrings/kubernetes.asc
    echo "deb [signed-by=/etc/apt/keyrings/kubernetes.asc] http://$MIRROR/core:/stable:/v1.30/deb /" \
        >/etc/apt/sources.list.d/kubernetes.list
    apt-get -qq update
    apt-get -qq -y --no-install-recommends install containerd kubeadm kubectl kubelet \
        mariadb-server rsync glusterfs-server keepalived haproxy >/dev/null
    systemctl stop mariadb
    systemctl enable --now glusterd
}

configure() {
    printf 'net.ipv4.ip_forward = 1\nnet.bridge.bridge-nf-call-iptables = 1\n' >/etc/sysctl.d/kubernetes.conf
    sysctl -q -p /etc/sysctl.d/kubernetes.conf
    mkdir -p /etc/containerd/certs.d/_default
    echo "[host.\"http://$MIRROR:5000\"]" >/etc/containerd/certs.d/_default/hosts.toml
    containerd config default | sed \
        -e 's/SystemdCgroup = false/SystemdCgroup = true/' \
        -e 's/restrict_oom_score_adj = false/restrict_oom_score_adj = true/' \
        -e 's|sandbox_image = .*|sandbox_image = "registry.k8s.io/pause:3.9"|' \
        -e 's|bin_dir = .*|bin_dir = "/opt/cni/bin"|' \
        -e 's|config_path = ""|config_path = "/etc/containerd/certs.d"|' >/etc/containerd/config.toml

    cat >/etc/mysql/mariadb.conf.d/60-galera.cnf <<END
[galera]
bind_address = 0.0.0.0
skip_name_resolve = ON
binlog_format = ROW
innodb_autoinc_lock_mode = 2
wsrep_on = ON
wsrep_provider = /usr/lib/galera/libgalera_smm.so
wsrep_cluster_address = gcomm://$(echo "$NODES" | tr ' ' ,)
wsrep_node_address = $self
END

    # Galera does not start with another policy, which a container inherits from the process that started the lab.
    mkdir -p /etc/systemd/system/mariadb.service.d
    printf '[Service]\nCPUSchedulingPolicy=other\n' >/etc/systemd/system/mariadb.service.d/scheduling.conf
    systemctl daemon-reload

    # A machine has the virtual address only while its database is part of the majority.
    cat >/etc/keepalived/keepalived.conf <<END
global_defs {
    script_user root
}
vrrp_script database {
    script "/bin/sh -c 'mariadb-admin extended-status | grep -q wsrep_ready.*ON'"
    interval 3
    timeout 3
    fall 2
    init_fail
}
vrrp_instance home {
    interface $(ip -o -4 route get "$MIRROR" | sed 's/.* dev \([^ ]*\).*/\1/')
    virtual_router_id 50
    nopreempt
    virtual_ipaddress {
        $VIRTUAL_ADDRESS
    }
    track_script {
        database
    }
}
END

    cat site.crt site.key >/etc/haproxy/site.pem
    cat >/etc/haproxy/haproxy.cfg <<END
global
    maxconn 400
defaults
    mode http
    timeout connect 3s
    timeout client 60s
    timeout server 60s
listen blog
    bind :443 ssl crt /etc/haproxy/site.pem
    http-request set-header X-Forwarded-Proto https
    server kubernetes $self:30080
END
    systemctl restart containerd keepalived haproxy
}

start_database() {
    if [ "$self" != "$first" ]; then
        systemctl start mariadb
        return
    fi
    galera_new_cluster
    mariadb -e "CREATE DATABASE IF NOT EXISTS blog; GRANT ALL ON blog.* TO blog IDENTIFIED BY '$DATABASE_PASSWORD'"
}

create_volume() {
    for node in $NODES; do gluster peer probe "$node"; done
    until [ "$(gluster peer status | grep -c 'Peer in Cluster (Connected)')" = 2 ]; do sleep 1; done
    gluster volume create uploads replica 3 $(printf '%s:/srv/brick ' $NODES) force
    gluster volume set uploads network.ping-timeout 5
    gluster volume set uploads storage.owner-uid 33
    gluster volume start uploads
}

mount_volume() {
    mkdir -p /srv/uploads
    cat >/etc/systemd/system/uploads.service <<END
[Unit]
After=glusterd.service
Before=kubelet.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'until mountpoint -q /srv/uploads; do mount -t glusterfs $self:/uploads /srv/uploads || sleep 1; done'
[Install]
WantedBy=multi-user.target
END
    systemctl enable --now uploads
}

start_kubernetes() {
    if [ "$self" = "$first" ]; then
        kubeadm init $kubeadm_options --kubernetes-version "$(kubeadm version -o short)" \
            --control-plane-endpoint "$VIRTUAL_ADDRESS" --pod-network-cidr 10.244.0.0/16 \
            --token "$TOKEN" --upload-certs --certificate-key "$CERTIFICATE_KEY" >/dev/null
        kubectl apply -f "http://$MIRROR/manifests/kube-flannel-v0.25.6.yaml"
    else
        kubeadm join $kubeadm_options "$VIRTUAL_ADDRESS:6443" --control-plane --token "$TOKEN" \
            --discovery-token-unsafe-skip-ca-verification --certificate-key "$CERTIFICATE_KEY" >/dev/null
    fi
    kubectl taint node "$(hostname)" node-role.kubernetes.io/control-plane-
}

deploy_site() {
    kubectl wait --for=condition=Ready node --all --timeout=5m
    kubectl -n kube-system rollout restart deployment coredns  # both of its Pods are on the first node
    kubectl create namespace blog --dry-run=client -o yaml | kubectl apply -f -
    kubectl -n blog create secret generic press --dry-run=client -o yaml \
        --from-literal "WORDPRESS_DB_PASSWORD=$DATABASE_PASSWORD" | kubectl apply -f -
    sed "s/VIRTUAL_ADDRESS/$VIRTUAL_ADDRESS/" blog.yaml | kubectl -n blog apply -f -
    kubectl -n blog rollout status deployment press --timeout=10m
}

# Writes the application password of a new author to a file.
install_wordpress() {
    kubectl -n blog exec -i deployment/press -- php >application-password <<END
<?php
define('WP_INSTALLING', true);
define('WP_SITEURL', 'https://$VIRTUAL_ADDRESS');
function wp_new_blog_notification() {}
require 'wp-load.php';
require 'wp-admin/includes/upgrade.php';
wp_install('Home', 'admin', 'admin@example.org', false, '', wp_generate_password());
switch_theme('twentytwentyone');
\$author = wp_insert_user(['user_login' => 'drills', 'user_pass' => wp_generate_password(), 'role' => 'author']);
echo WP_Application_Passwords::create_new_application_password(\$author, ['name' => 'drills'])[0];
END
}

# Succeeds if Galera has three members, this one is in step, and GlusterFS has nothing to heal.
check_stores() {
    status=$(mariadb-admin extended-status)
    echo "$status" | grep -Eq 'wsrep_cluster_size +\| 3 ' || { echo "Galera lacks a member"; exit 1; }
    echo "$status" | grep -Eq 'wsrep_local_state_comment +\| Synced' || { echo "Galera is catching up"; exit 1; }
    [ "$self" = "$first" ] || exit 0
    for _ in 1 2 3; do  # a file that is being written may be listed for a moment
        [ "$(gluster volume heal uploads info | grep -c '^Number of entries: 0$')" != 3 ] || exit 0
        sleep 1
    done
    echo "GlusterFS is healing"
    exit 1
}

# The variant: one replica, with its uploads on the disk of this machine.
use_local_volume() {
    install -d -o 33 /srv/local
    sed "s/NODE/$(hostname)/" local-volume.yaml | kubectl -n blog apply -f -
    kubectl -n blog patch deployment press --type json -p '[
        {"op": "replace", "path": "/spec/replicas", "value": 1},
        {"op": "replace", "path": "/spec/template/spec/volumes/0/persistentVolumeClaim/claimName", "value": "local"}]'
    kubectl -n blog rollout status deployment press --timeout=5m
}

# Another variant: one replica that can move, with the default timers of Kubernetes.
use_one_replica() {
    kubectl -n blog delete deployment press --cascade=foreground
    sed -e "s/VIRTUAL_ADDRESS/$VIRTUAL_ADDRESS/" -e 's/replicas: 2/replicas: 1/' -e '/toleration/d' blog.yaml |
        kubectl -n blog apply -f -
    kubectl -n blog rollout status deployment press --timeout=5m
}

install_stub_csi() {
    apt-get -qq -y --no-install-recommends install python3-grpcio >/dev/null
    cat >/etc/systemd/system/stub-csi.service <<END
[Unit]
After=uploads.service
[Service]
ExecStart=/usr/bin/python3 /root/stub_csi.py $self
Restart=always
[Install]
WantedBy=multi-user.target
END
    systemctl enable --now stub-csi
}

# A third variant: one replica that can move, starts on this machine, and has a volume of that driver.
use_attached_volume() {
    kubectl -n blog apply -f attached-volume.yaml
    kubectl -n blog delete deployment press --cascade=foreground
    kubectl cordon --selector "kubernetes.io/hostname!=$(hostname)"
    sed -e "s/VIRTUAL_ADDRESS/$VIRTUAL_ADDRESS/" -e 's/replicas: 2/replicas: 1/' \
        -e 's/claimName: uploads/claimName: attached/' blog.yaml | kubectl -n blog apply -f -
    kubectl -n blog rollout status deployment press --timeout=5m
    kubectl uncordon --selector kubernetes.io/hostname
}

"$1"
sync
