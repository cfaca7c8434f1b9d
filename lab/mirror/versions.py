"""The versions of everything that the mirror builds, in one place."""

KUBERNETES = "1.30.4"  # the only 1.30 release with all Go modules available
KUBERNETES_READY = "1.30.3"  # the nearest one that can be had from conda-forge
KUBERNETES_DATE = "2024-08-14T00:00:00Z"
PACKAGE_REVISION = "1.1"
STREAM = "v1.30"
ETCD = "3.5.12"
COREDNS = "1.11.1"
FLANNEL = "0.25.6"
FLANNEL_PLUGIN_TAG = "v1.5.1-flannel2"  # the tag that flannel's manifest asks for
CNI_PLUGINS = "0.9.1"  # the last release that ships flannel's plugin
METALLB = "0.13.12"
CRICTL = "1.30.0"
PAUSE = "3.9"
HELM = "3.15.4"
HELM_READY = "3.19.0"  # conda-forge's build of 3.15.4 calls itself "v3.15+unreleased"
CLOUDFLARED = "2026.10.2"  # a release with all modules available; modules/cloudflared/go.mod names its commit
BUSYBOX_TAG = "1.36.1-1"
DEBIAN = "bookworm"
MYSQL_RELEASE = "sid"  # Debian's release whose MySQL contains NDB

# What goes with Kubernetes 1.36. The go.mod of each folder in recipes/modules pins the same version.
WITH_1_36 = {
    "kubernetes": "1.36.7",  # 1.36.8 lacks its module k8s.io/cri-streaming
    "etcd": "3.6.17",
    "coredns": "1.14.6",
    "pause": "3.10.2",
    "containerd": "2.3.7",
    "runc": "1.5.3",
    "cni": "1.9.1",
    "crictl": "1.37.0",
    "flannel": "0.28.11",
    "metallb": "0.16.2",
    "helm": "4.3.2",
}
DEBIAN_13 = "trixie"

# What an upgrade to Kubernetes 1.37 adds. Its kubeadm asks for the same CoreDNS and pause as above.
WITH_1_37 = {
    "kubernetes": "1.37.3",  # 1.37.4 lacks its main module
    "etcd": "3.7.0",
}
