"""Kubernetes 1.36 and what goes with it: its programs, packages, images and manifests."""

from dataclasses import replace

from lab.mirror.recipes import binaries, debs, helm, images, repacking
from lab.mirror.recipes.binaries import GoPrograms
from lab.mirror.recipes.debian13 import WordPress13
from lab.mirror.recipes.debs import Package, Repository
from lab.mirror.recipes.repacking import describe_kubernetes, repack, retag
from lab.mirror.recipes.signing import SigningKey
from lab.mirror.recipes.variants import ListedImages, ListedManifests, OtherCharts, TaggedPrograms
from lab.mirror.versions import WITH_1_36 as VERSIONS

MINOR = "1.36"
RELEASED = "2026-11-25T10:40:27Z"
_RUNTIME = "github.com/containerd/containerd/v2"
_FLANNEL = "github.com/flannel-io/flannel"

KUBERNETES = describe_kubernetes(VERSIONS["kubernetes"], RELEASED)
ETCD = replace(binaries.ETCD, name="etcd-3.6")
COREDNS = replace(binaries.COREDNS, name="coredns-1.14")
METALLB = replace(binaries.METALLB, name="metallb-0.16")
CRICTL = GoPrograms("crictl-1.37", {"crictl": "sigs.k8s.io/cri-tools/cmd/crictl"})
CNI = GoPrograms("cni-1.9", {name: package for name, package in binaries.CNI_PROGRAMS.items() if name != "flannel"})
FLANNEL = GoPrograms("flannel-0.28", {"flanneld": _FLANNEL, "install-conf": f"{_FLANNEL}/cmd/install_conf"}, cgo=True)
# The source of flannel's plugin in CNI plugins 0.9.1, with a library that knows the manifest's `cniVersion`.
FLANNEL_PLUGIN = GoPrograms("flannel-cni", {"flannel": binaries.CNI_PROGRAMS["flannel"]})
CONTAINERD = TaggedPrograms(
    "containerd-2.3",
    {name: f"{_RUNTIME}/cmd/{name}" for name in ("containerd", "containerd-shim-runc-v2", "ctr")},
    ldflags=f"-s -w -X {_RUNTIME}/version.Version=v{VERSIONS['containerd']}",
    busy=True,
    tags=("no_btrfs",),
)
# kubeadm's own Pods ask for a seccomp profile.
RUNC = TaggedPrograms(
    "runc-1.5", {"runc": "github.com/opencontainers/runc"}, cgo=True, tags=("seccomp", "netgo", "osusergo")
)
HELM = GoPrograms(
    "helm-4",
    {"helm": "helm.sh/helm/v4/cmd/helm"},
    ldflags=f"-s -w -X helm.sh/helm/v4/internal/version.version=v{VERSIONS['helm']}",
)

CONTAINERD_UNIT = """\
[Unit]
Description=containerd container runtime
After=network.target dbus.service

[Service]
Type=notify
ExecStartPre=-/sbin/modprobe overlay
ExecStart=/usr/bin/containerd
Restart=always
RestartSec=5
Delegate=yes
KillMode=process
OOMScoreAdjust=-999
TasksMax=infinity
LimitNPROC=infinity
LimitCORE=infinity

[Install]
WantedBy=multi-user.target
"""

TOOLS = (repack("kubernetes-cni", CNI, VERSIONS["cni"]), repack("cri-tools", CRICTL, VERSIONS["crictl"]))
PACKAGES = Repository(
    f"core:/stable:/v{MINOR}/deb",
    (*TOOLS, *(repack(name, KUBERNETES, VERSIONS["kubernetes"]) for name in repacking.KUBERNETES_PACKAGES)),
    debs.KUBERNETES.name,
    (KUBERNETES, CRICTL, CNI, SigningKey()),
)
HELM_PACKAGES = replace(helm.HELM, packages=(repack("helm", HELM, VERSIONS["helm"]),), needs=(HELM, SigningKey()))
# Named as in Docker's apt repository, where real targets get it.
CONTAINERD_PACKAGE = Package(
    "containerd.io",
    f"{VERSIONS['containerd']}-1",
    "container runtime",
    {f"usr/bin/{name}": (recipe.name, name) for recipe in (CONTAINERD, RUNC) for name in recipe.programs},
    files={"usr/lib/systemd/system/containerd.service": CONTAINERD_UNIT},
    depends=("init-system-helpers",),
    postinst=debs.KUBELET_POSTINST.replace("kubelet", "containerd"),
)
CONTAINERD_PACKAGES = Repository(
    "containerd/deb", (CONTAINERD_PACKAGE,), "containerd-packages", (CONTAINERD, RUNC, SigningKey())
)
IMAGES = ListedImages(
    needs=(KUBERNETES, ETCD, COREDNS, FLANNEL, FLANNEL_PLUGIN, METALLB, images.Pause(), images.Bases(), WordPress13()),
    images=(
        *(retag(name, KUBERNETES, f"v{VERSIONS['kubernetes']}") for name in repacking.KUBERNETES_IMAGES),
        retag("etcd", ETCD, f"{VERSIONS['etcd']}-0"),
        retag("coredns/coredns", COREDNS, f"v{VERSIONS['coredns']}"),
        *(retag(f"metallb/{name}", METALLB, f"v{VERSIONS['metallb']}") for name in METALLB.programs),
        replace(
            repacking.IMAGES["flannel/flannel"],
            name="flannel-io/flannel",
            tag=f"v{VERSIONS['flannel']}",
            programs={f"/opt/bin/{name}": (FLANNEL.name, name) for name in FLANNEL.programs},
        ),
        # The tag that flannel's manifest asks for.
        replace(
            retag("flannel/flannel-cni-plugin", FLANNEL_PLUGIN, "v1.10.0-flannel1"),
            name="flannel-io/flannel-cni-plugin",
        ),
        replace(repacking.IMAGES["pause"], tag=VERSIONS["pause"]),
        replace(repacking.IMAGES["library/wordpress"], tag="6.8"),
        repacking.IMAGES["e2e-test-images/busybox"],
    ),
)
MANIFESTS = ListedManifests(
    files={
        f"metallb-native-v{VERSIONS['metallb']}.yaml": (
            f"go.universe.tf/metallb@v{VERSIONS['metallb']}",
            "config/manifests/metallb-native.yaml",
        ),
        f"kube-flannel-v{VERSIONS['flannel']}.yaml": (
            f"{_FLANNEL}@v{VERSIONS['flannel']}",
            "Documentation/kube-flannel.yml",
        ),
    }
)
PARTS = (IMAGES, PACKAGES, CONTAINERD_PACKAGES, HELM_PACKAGES, OtherCharts(needs=(HELM,)), MANIFESTS)
