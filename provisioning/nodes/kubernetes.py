"""Prepares a machine for kubeadm."""

from pathlib import Path

from pyinfra import host
from pyinfra.operations import files, server, systemd

from environments.roles import Role
from provisioning.images import unpack
from provisioning.nodes import facts, helm, speaker
from provisioning.nodes.common import add_source, install_packages, run_after, write_file, write_unit_file
from provisioning.nodes.job import SYSCTLS, Job, KubernetesJob, NodeJob
from provisioning.nodes.packages import CONTAINERD_PACKAGE, KUBERNETES_PACKAGES, KUBERNETES_TOOLS, REGISTRIES
from provisioning.nodes.texts import render

CONTAINERD_CONFIG = "/etc/containerd/config.toml"
CONTAINERD_ROOT, UNPACK = "/var/lib/containerd", "/usr/local/lib/haproof-unpack.py"
KUBELET_DROP_IN = "/etc/systemd/system/kubelet.service.d/20-runtime.conf"
CERTIFICATES = "haproof-certificates"  # the units that renew them
PREREQUISITES = ["ca-certificates", "containerd", "curl", "gnupg", "iptables", "nfs-common", "openssl", "zstd"]


def prepare(job: Job, node: NodeJob) -> None:
    """Plan all operations; called with pyinfra's host in context."""
    swap_off()
    kernel(job.kubernetes)
    container_runtime(job.kubernetes)
    kubernetes_packages(job.kubernetes)
    speaker.prepare(job.kubernetes, node)
    if node.role is Role.CONTROL_PLANE:
        certificates()
    helm.prepare(job, node)


def swap_off() -> None:
    """Turn off swap for good: kubelet does not start with it."""
    if host.get_fact(facts.Swaps):
        server.shell(name="turn off swap", commands=["swapoff -a"])
    if host.get_fact(facts.SwapsInFstab):
        server.shell(name="remove swap from fstab", commands=[f"sed -Ei '/{facts.FSTAB_SWAP}/s/^/# /' /etc/fstab"])
    if not host.get_fact(facts.SwapMasked):
        server.shell(name="mask swap.target", commands=["systemctl mask swap.target"])


def kernel(job: KubernetesJob) -> None:
    """Load modules and set sysctls for the Pod network, now and at boot."""
    write_file("load kernel modules at boot", "/etc/modules-load.d/k8s.conf", render("modules.conf.j2"))
    if missing := host.get_fact(facts.MissingKernelFeatures):
        server.shell(name="load kernel modules", commands=[f"modprobe {module}" for module in missing])
    for key, value in {**SYSCTLS, **job.sysctls}.items():
        server.sysctl(
            name=f"set sysctl {key}", key=key, value=value, persist=True, persist_file="/etc/sysctl.d/k8s.conf"
        )


def container_runtime(job: KubernetesJob) -> None:
    """Install containerd with the systemd cgroup driver, which kubelet uses too."""
    if job.containerd:
        install_packages("install prerequisites", [name for name in PREREQUISITES if name != "containerd"])
        pin = render("containerd.pref.j2", version=job.containerd.version)
        write_file("pin the version of containerd", "/etc/apt/preferences.d/containerd.pref", pin)
        add_source("containerd", job.containerd.source, CONTAINERD_PACKAGE)
        install_packages("install containerd", [CONTAINERD_PACKAGE], listed=True)
    else:
        install_packages("install prerequisites", PREREQUISITES)
        write_file("write the program that syncs images", UNPACK, Path(unpack.__file__).read_text("utf-8"))
    template = "containerd-2.toml.j2" if job.containerd else "containerd.toml.j2"
    is_restricted = not host.get_fact(facts.OomScoreLowerable)
    text = render(template, restrict_oom_score_adj=is_restricted, unpack=UNPACK, root=CONTAINERD_ROOT)
    config = write_file("write containerd's configuration", CONTAINERD_CONFIG, text)
    write_file("write crictl's configuration", "/etc/crictl.yaml", render("crictl.yaml.j2"))
    for registry in dict.fromkeys([*REGISTRIES, job.cni_registry]):
        path = f"/etc/containerd/certs.d/{registry}/hosts.toml"
        if job.registry_mirror:
            text = render("hosts.toml.j2", mirror=job.registry_mirror.rstrip("/"))
            write_file(f"set the mirror of {registry}", path, text)
        elif job.removes_mirror:
            files.file(name=f"remove the mirror of {registry}", path=path, present=False)
    systemd.service(name="start containerd at boot", service="containerd", running=True, enabled=True)
    systemd.service(
        name="restart containerd",
        service="containerd",
        restarted=True,
        **run_after(config, interrupted=host.get_fact(facts.StartedBefore, unit="containerd", path=CONTAINERD_CONFIG)),
    )


def kubernetes_packages(job: KubernetesJob) -> None:
    """Install kubelet, kubeadm and kubectl from the environment's apt source, and hold their version."""
    add_source("Kubernetes", job.source, "kubelet", *KUBERNETES_TOOLS)
    install_packages("install Kubernetes packages", [*KUBERNETES_PACKAGES, *KUBERNETES_TOOLS], listed=True)
    held = host.get_fact(facts.HeldPackages)
    if missing := [package for package in KUBERNETES_PACKAGES if package not in held]:
        server.shell(name="hold Kubernetes packages", commands=["apt-mark hold " + " ".join(missing)])
    write_unit_file("start kubelet after containerd", KUBELET_DROP_IN, render("kubelet.conf.j2"), unit="kubelet")
    systemd.service(name="start kubelet at boot", service="kubelet", running=None, enabled=True)


def certificates() -> None:
    """Renew the control plane's certificates every quarter: kubeadm does it only when Kubernetes is upgraded."""
    for unit in (f"{CERTIFICATES}.service", f"{CERTIFICATES}.timer"):
        write_unit_file(f"write unit {unit}", f"/etc/systemd/system/{unit}", render(f"{unit}.j2"), unit=unit)
    systemd.service(name="renew certificates periodically", service=f"{CERTIFICATES}.timer", running=True, enabled=True)
