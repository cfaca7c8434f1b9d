"""The Pod Security Standards, which the API enforces on new Pods by a label of their namespace."""

from collections.abc import Iterator

from clients.kubeconfig import Item
from existing.cluster.objects import list_containers

LABEL = "pod-security.kubernetes.io/enforce"
CAPABILITIES = {
    *("AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE"),
    *("SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"),
}
SYSCTLS = (
    *("kernel.shm_rmid_forced", "net.ipv4.ping_group_range", "net.ipv4.tcp_syncookies", "net.ipv4.tcp_fin_timeout"),
    *("net.ipv4.ip_local_", "net.ipv4.ip_unprivileged_port_start", "net.ipv4.tcp_keepalive_"),
    *("net.ipv4.tcp_rmem", "net.ipv4.tcp_wmem"),
)
SELINUX_TYPES = {"", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"}
VOLUMES = {
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
}


def list_violations(pod: Item, level: str) -> list[str]:
    """The fields that the level forbids; none for `privileged`."""
    checks = [*_check_baseline(pod)] if level in ("baseline", "restricted") else []
    checks += _check_restricted(pod) if level == "restricted" else ()
    return list(dict.fromkeys(field for field, is_violated in checks if is_violated))


def _check_baseline(pod: Item) -> Iterator[tuple[str, object]]:
    spec, containers = pod["spec"], list_containers(pod)
    yield from ((field, spec.get(field)) for field in ("hostNetwork", "hostPID", "hostIPC"))
    yield "hostPath", any("hostPath" in one for one in spec.get("volumes", []))
    yield "hostPort", any(port.get("hostPort") for one in containers for port in one.get("ports", []))
    for context in (one.get("securityContext", {}) for one in (spec, *containers)):
        linux = context.get("seLinuxOptions", {})
        yield "privileged", context.get("privileged")
        yield "capabilities", {*context.get("capabilities", {}).get("add", [])} - CAPABILITIES
        yield "procMount", context.get("procMount", "Default") != "Default" and spec.get("hostUsers") is not False
        yield "seLinuxOptions", linux.get("user") or linux.get("role") or linux.get("type", "") not in SELINUX_TYPES
        yield "sysctls", any(not one["name"].startswith(SYSCTLS) for one in context.get("sysctls", []))
        for field in ("seccompProfile", "appArmorProfile"):
            yield field, context.get(field, {}).get("type") == "Unconfined"


def _check_restricted(pod: Item) -> Iterator[tuple[str, object]]:
    spec = pod["spec"]
    yield "volumes", any(one.keys() - {"name", *VOLUMES} for one in spec.get("volumes", []))
    for container in list_containers(pod):
        context = spec.get("securityContext", {}) | container.get("securityContext", {})
        capabilities, shares_users = context.get("capabilities", {}), spec.get("hostUsers") is not False
        yield "allowPrivilegeEscalation", context.get("allowPrivilegeEscalation") is not False
        yield "runAsNonRoot", shares_users and (not context.get("runAsNonRoot") or context.get("runAsUser") == 0)
        yield "seccompProfile", "seccompProfile" not in context
        yield (
            "capabilities",
            "ALL" not in capabilities.get("drop", []) or {*capabilities.get("add", [])} - {"NET_BIND_SERVICE"},
        )
