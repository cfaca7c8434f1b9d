"""What machines get from other places than Debian. Does not import pyinfra: the checks before a build read it too."""

from provisioning.nodes.texts import SQL_PACKAGES

CONTAINERD_PACKAGE = "containerd.io"
KUBERNETES_PACKAGES = ["kubelet", "kubeadm", "kubectl"]
KUBERNETES_TOOLS = ["cri-tools", "kubernetes-cni"]  # newer packages of kubeadm do not bring crictl
MANAGEMENT_PACKAGES = ["mysql-cluster-community-management-server", "mysql-cluster-community-client"]
DATA_PACKAGES = ["mysql-cluster-community-data-node", "mysql-cluster-community-client"]
BY_SOURCE = {
    "Kubernetes": (*KUBERNETES_PACKAGES, *KUBERNETES_TOOLS),
    "containerd": (CONTAINERD_PACKAGE,),
    "MySQL": tuple(sorted({*MANAGEMENT_PACKAGES, *DATA_PACKAGES, *SQL_PACKAGES})),
    "Helm": ("helm",),
    "cloudflared": ("cloudflared",),
}
REGISTRIES = ["docker.io", "quay.io", "registry.k8s.io"]  # a mirror replaces these, and that of the Pod network
