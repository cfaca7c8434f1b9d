"""Kubernetes nodes from the inside: operating system, kernel, container runtime, packages."""

import json
import re
from collections.abc import Iterable
from datetime import UTC, datetime
from posixpath import basename, dirname
from typing import Any

import pytest
from kubernetes import client
from pytest_bdd import then, when

from certificate.outlook import Outlook
from clients.kubernetes import Cluster
from common.verdict import Emulated
from environments.model import Environment, Machine
from environments.roles import KUBERNETES_UNITS, Role
from provisioning.page_cache.layout import RESETS_UNIT
from provisioning.page_cache.layout import UNIT as CACHE_UNIT
from provisioning.session import Session
from steps.assertions import assert_no_failures, failure_unless
from steps.guests import Guests
from steps.latent_faults.fixes import list_warnings

# The kernel and the firmware reserve some memory: 3 % of 4 GiB on KVM, more for smaller machines.
MEMORY_SEEN_MIN = 0.9
# Not all of a disk is for files: ext4's inodes take 2 %, its journal up to 1 GiB, and there are boot partitions.
DISK_SEEN_MIN = 0.9
SERVICES = tuple(unit for (unit,) in KUBERNETES_UNITS)
# Prints kubelet's restarts since the last boot, and the times of that boot and of joining the cluster, in seconds.
RESTARTS_SCRIPT = (
    "systemctl show kubelet --property NRestarts --value; "
    "systemctl show --timestamp=unix --property UserspaceTimestamp --value; stat -c %Y /etc/kubernetes/kubelet.conf"
)
HELD = ("kubelet", "kubeadm", "kubectl")
# The three settings of the baseline design, as sysctl.d spells them.
SYSCTLS = {
    "net.bridge.bridge-nf-call-iptables": "1",
    "net.bridge.bridge-nf-call-ip6tables": "1",
    "net.ipv4.ip_forward": "1",
}
MODULES = {"overlay", "br_netfilter"}
# Where systemd reads settings; of files with the same name, the first folder wins (sysctl.d(5), modules-load.d(5)).
FOLDERS = ("/etc", "/run", "/usr/local/lib", "/usr/lib", "/lib")
FILE = re.compile(r"^==> (.+) <==$")


def files_script(folder: str) -> str:
    """A command that prints every readable configuration file in systemd's `folder`, each after its path."""
    patterns = " ".join(f"{base}/{folder}/*.conf" for base in FOLDERS)
    return f'for f in {patterns}; do [ -r "$f" ] && [ -f "$f" ] && echo "==> $f <==" && cat "$f" && echo; done; true'


def effective_lines(text: str) -> list[str]:
    """The lines that systemd applies, in its order, from the output of `files_script`.

    Of files with the same name, systemd reads only the one in the first of FOLDERS.
    """
    files: dict[str, list[str]] = {}
    for line in text.splitlines():
        if match := FILE.match(line):
            files[match[1]] = []
        elif files and line.strip() and line.strip()[0] not in "#;":
            files[next(reversed(files))].append(line.strip())
    chosen: dict[str, str] = {}
    for path in sorted(files, key=lambda path: FOLDERS.index(dirname(dirname(path)))):
        chosen.setdefault(basename(path), path)
    return [line for name in sorted(chosen) for line in files[chosen[name]]]


def parse_settings(lines: Iterable[str]) -> dict[str, str]:
    """The last value of each key; keys are written with dots."""
    found = {}
    for line in lines:
        key, equals, value = line.partition("=")
        if equals:
            key = key.strip().removeprefix("-")
            first = re.search(r"[./]", key)
            if first and first[0] == "/":  # then slashes separate the words, and dots are part of them
                key = key.translate(str.maketrans("./", "/."))
            found[key] = value.strip()
    return found


def check_debian(host: Any, release: int = 12) -> list[str]:
    """A failure unless the guest runs this release of Debian."""
    text = host.file("/etc/os-release").content_string
    fields = {key: value.strip('"') for key, _, value in (line.partition("=") for line in text.splitlines())}
    actual = f"{fields.get('ID')} {fields.get('VERSION_ID')}"
    return failure_unless(actual == f"debian {release}", f"expected debian {release}, found {actual}")


def check_swap(host: Any) -> list[str]:
    """Failures for swap that is active, or will be after a boot."""
    answer = host.check_output(
        "tail -n +2 /proc/swaps | sed 's/^/active /'; "
        "grep -E '^[^#]+[[:space:]]swap[[:space:]]' /etc/fstab | sed 's/^/in fstab /'; "
        "systemctl is-enabled swap.target 2>/dev/null | grep -q masked || "
        "systemctl list-unit-files --type=swap --state=enabled,static,generated --no-legend | sed 's/^/unit /'; true"
    )
    return [f"expected no swap, found: {' '.join(line.split())}" for line in answer.splitlines()]


def check_modules(host: Any) -> list[str]:
    """Failures for kernel modules that are missing now, or will be after a boot.

    Checks their features, not the list of modules: a kernel can have them built in.
    """
    now, _, boot = host.check_output(
        "grep -qw overlay /proc/filesystems && echo overlay; "
        "test -e /proc/sys/net/bridge/bridge-nf-call-iptables && echo br_netfilter; echo '== boot =='; "
        f"{files_script('modules-load.d')}"
    ).partition("== boot ==")
    found, at_boot = set(now.split()), set(effective_lines(boot))
    return [
        *(f"expected the kernel feature {name}, found it missing" for name in sorted(MODULES - found)),
        *(f"expected {name} among the modules loaded at boot, found it missing" for name in sorted(MODULES - at_boot)),
    ]


def check_sysctls(host: Any) -> list[str]:
    """Failures for kernel settings that differ now, or will differ after a boot."""
    now, _, boot = host.check_output(
        "for k in "
        + " ".join(SYSCTLS)
        + '; do echo "$k = $(cat /proc/sys/$(echo $k | tr . /) 2>/dev/null)"; done; echo "== boot =="; '
        + files_script("sysctl.d")
    ).partition("== boot ==")
    found, at_boot = parse_settings(now.splitlines()), parse_settings(effective_lines(boot))
    return [
        failure
        for key, value in SYSCTLS.items()
        for failure in (
            *failure_unless(found.get(key) == value, f"expected {key} = {value} now, found {found.get(key)!r}"),
            *failure_unless(at_boot.get(key) == value, f"expected {key} = {value} at boot, found {at_boot.get(key)!r}"),
        )
    ]


def read_unit_states(host: Any, units: Iterable[str]) -> dict[str, list[str]]:
    """The output of `systemctl is-active` and `is-enabled` for each of `units` that exists."""
    answer = host.check_output(
        f"for s in {' '.join(units)}; do systemctl cat $s >/dev/null 2>&1 || continue; "
        'echo "$s $(systemctl is-active $s 2>/dev/null) $(systemctl is-enabled $s 2>/dev/null)"; done'
    )
    return {name: words for name, *words in (line.split() for line in answer.splitlines())}


def check_services(host: Any) -> list[str]:
    """Failures for services of a node that do not run, or do not start at boot."""
    found = read_unit_states(host, SERVICES)
    return [failure for name in SERVICES for failure in check_unit(name, found.get(name, []))]


def check_unit(unit: str, states: list[str]) -> list[str]:
    """A failure unless the unit is active and enabled; `states` contains both states."""
    return failure_unless(
        states == ["active", "enabled"],
        f"expected {unit} active and enabled, found {' and '.join(states) or 'no such unit'}",
    )


def check_unit_order(host: Any) -> list[str]:
    """A failure if systemd can start kubelet before containerd."""
    before = host.check_output("systemctl show kubelet --property After --value").split()
    return failure_unless(
        "containerd.service" in before, f"expected kubelet after containerd, found it after {', '.join(before)}"
    )


def check_restarts(host: Any) -> list[str]:
    """A failure if kubelet exited and systemd restarted it since the last boot.

    Before a node joins, kubelet has no configuration and exits again and again: that boot does not count.
    """
    restarts, booted_s, joined_s = host.check_output(RESTARTS_SCRIPT).split()
    return failure_unless(
        int(restarts) == 0 or float(joined_s) > float(booted_s.lstrip("@")),
        f"expected no restart of kubelet since the last boot, found {restarts}",
    )


def check_held_packages(host: Any) -> list[str]:
    """Failures for packages that `apt upgrade` could change."""
    found = host.check_output("apt-mark showhold").split()
    return [f"expected {name} to be held by apt-mark, found it not held" for name in HELD if name not in found]


def read_kubernetes_versions(host: Any) -> dict[str, str]:
    """The versions of kubelet, kubeadm and kubectl, such as `v1.30.4`."""
    answer = host.check_output("kubelet --version; kubeadm version -o short; kubectl version --client -o json")
    kubelet, kubeadm, kubectl = answer.split("\n", 2)
    return {
        "kubelet": kubelet.split()[-1],
        "kubeadm": kubeadm.strip(),
        "kubectl": str(json.loads(kubectl)["clientVersion"]["gitVersion"]),
    }


def find_containers(machines: Iterable[Machine], guests: Guests) -> set[str]:
    """The names of the machines that are system containers, which can see resources of their host."""
    found = guests.run_on_each(machines, lambda host: host.run("systemd-detect-virt --quiet --container").rc == 0)
    return {name for name, is_container in found.items() if is_container}


def read_memory_mib(host: Any) -> float:
    """The memory that the guest sees; raises ValueError without a MemTotal."""
    kib = re.search(r"^MemTotal:\s+(\d+) kB", host.file("/proc/meminfo").content_string, re.MULTILINE)
    if not kib:
        raise ValueError("/proc/meminfo has no MemTotal")
    return int(kib[1]) / 1024


def read_disk_gib(host: Any) -> float:
    """Total size in GiB of the file systems on the guest's disks, each counted once."""
    answer = host.check_output("df --local --block-size=1 --output=source,size")
    sizes = {source: int(size) for source, size in (line.rsplit(maxsplit=1) for line in answer.splitlines()[1:])}
    return sum(size for source, size in sizes.items() if source.startswith("/dev/")) / 2**30


def check_memory(machine: Machine, seen_mib: float) -> list[str]:
    """A failure unless the guest sees about the declared memory."""
    enough = machine.memory_mib * MEMORY_SEEN_MIN <= seen_mib <= machine.memory_mib
    return failure_unless(enough, f"expected about {machine.memory_mib} MiB of memory, found {seen_mib:.0f}")


def assert_no_vm_failures(failures: dict[str, list[str]], containers: set[str], what: str) -> None:
    """Raise AssertionError for failures of VMs, and Emulated if only containers fail."""
    assert_no_failures({name: [] if name in containers else lines for name, lines in failures.items()})
    if lines := [f"{name}: {line}" for name, lines in failures.items() for line in lines]:
        raise Emulated(f"containers see the {what} of their host ({'; '.join(lines)})")


@pytest.fixture(scope="session")
def guests(target: Session) -> Guests:
    """The operating systems of the target's machines."""
    return Guests(target.shell)


@then("each of them runs the declared release of Debian")
def each_runs_debian(machines: tuple[Machine, ...], guests: Guests) -> None:
    """Reads /etc/os-release."""
    release = guests.shell.environment.hypervisor.template.debian
    assert_no_failures(guests.run_on_each(machines, lambda host: check_debian(host, release)))


@then("each of them sees its declared memory")
def each_sees_its_memory(machines: tuple[Machine, ...], guests: Guests) -> None:
    """Reads /proc/meminfo, which a container can share with its host."""
    seen_mib = guests.run_on_each(machines, read_memory_mib)
    failures = {machine.name: check_memory(machine, seen_mib[machine.name]) for machine in machines}
    assert_no_vm_failures(failures, find_containers(machines, guests), "memory")


@then("each of them sees its declared cores")
def each_sees_its_cores(machines: tuple[Machine, ...], guests: Guests) -> None:
    """The output of nproc; a container sees the processors of its host."""
    seen = guests.run_on_each(machines, lambda host: int(host.check_output("nproc --all")))
    failures = {
        machine.name: failure_unless(
            seen[machine.name] == machine.cores, f"expected {machine.cores} cores, found {seen[machine.name]}"
        )
        for machine in machines
    }
    assert_no_vm_failures(failures, find_containers(machines, guests), "cores")


@then("each of them sees its declared disk")
def each_sees_its_disk(machines: tuple[Machine, ...], guests: Guests) -> None:
    """Checks the file systems: a disk that only grew on the hypervisor adds no space."""
    seen = guests.run_on_each(machines, read_disk_gib)
    assert_no_failures(
        {
            machine.name: failure_unless(
                seen[machine.name] >= machine.disk_gib * DISK_SEEN_MIN,
                f"expected file systems of about {machine.disk_gib} GiB, found {seen[machine.name]:.1f}",
            )
            for machine in machines
        }
    )


@then("none of them has swap, now or at the next boot")
def none_has_swap(machines: tuple[Machine, ...], guests: Guests) -> None:
    """Checks active swap, fstab and systemd units."""
    assert_no_failures(guests.run_on_each(machines, check_swap))


@then("each of them has the modules of container networking, now and at the next boot")
def each_has_modules(machines: tuple[Machine, ...], guests: Guests) -> None:
    """The modules overlay and br_netfilter."""
    assert_no_failures(guests.run_on_each(machines, check_modules))


@then("each of them has the settings of container networking, now and at the next boot")
def each_has_sysctls(machines: tuple[Machine, ...], guests: Guests) -> None:
    """Bridged traffic passes iptables, and IPv4 is forwarded."""
    assert_no_failures(guests.run_on_each(machines, check_sysctls))


@then("containerd and the kubelet run on each of them, and start at boot")
def each_has_services(machines: tuple[Machine, ...], guests: Guests) -> None:
    """The state of both systemd units."""
    assert_no_failures(guests.run_on_each(machines, check_services))


@then("the kubelet of each of them comes after its container runtime")
def each_is_ordered(machines: tuple[Machine, ...], guests: Guests) -> None:
    """If kubelet starts first, it exits, and systemd restarts it only later."""
    assert_no_failures(guests.run_on_each(machines, check_unit_order))


@then("the kubelet of each of them was started once")
def each_started_once(machines: tuple[Machine, ...], guests: Guests) -> None:
    """Systemd waits ten seconds before a restart; on a control-plane node, the API is down for that time."""
    assert_no_failures(guests.run_on_each(machines, check_restarts))


@then("the service of each of them runs, and starts at boot")
def each_has_its_service(machines: tuple[Machine, ...], guests: Guests) -> None:
    """The main systemd unit of the machine's role, and those of a page cache."""

    def check_main_service(host: Any, role: Role) -> list[str]:
        units = [unit for alternatives in guests.shell.environment.list_units(role) for unit in alternatives]
        if role is Role.TUNNEL and guests.shell.environment.page_cache:
            units += [CACHE_UNIT, RESETS_UNIT, "keepalived"]
        found = read_unit_states(host, units)
        if not found:
            return [f"expected a unit {' or '.join(units)}, found none"]
        return [failure for name, unit in found.items() for failure in check_unit(name, unit)]

    assert_no_failures({m.name: check_main_service(guests.host(m), m.role) for m in machines})


@then("kubelet, kubeadm and kubectl on each of them are held")
def each_holds_packages(machines: tuple[Machine, ...], guests: Guests) -> None:
    """The output of `apt-mark showhold`."""
    assert_no_failures(guests.run_on_each(machines, check_held_packages))


@then("each of them still has all that was configured")
def each_is_configured(machines: tuple[Machine, ...], guests: Guests) -> None:
    """All settings of promise P12."""
    checks = (check_swap, check_modules, check_sysctls, check_services, check_held_packages)
    assert_no_failures(guests.run_on_each(machines, lambda host: [line for check in checks for line in check(host)]))


def parse_cgroup_driver(info: dict[str, Any]) -> str:
    """The cgroup driver of a running containerd, from the output of `crictl info`."""
    options = info.get("config", {}).get("containerd", {}).get("runtimes", {}).get("runc", {}).get("options") or {}
    return "systemd" if options.get("SystemdCgroup") is True else "cgroupfs"


@then("containerd and the kubelet on each of them use the systemd cgroup driver")
def one_cgroup_driver(machines: tuple[Machine, ...], guests: Guests, cluster: Cluster) -> None:
    """Reads the configuration in use, not the files."""
    runtime = guests.run_on_each(
        machines, lambda host: parse_cgroup_driver(json.loads(host.check_output("crictl info")))
    )
    kubelets = {machine.name: read_kubelet_configuration(cluster, machine.name)["cgroupDriver"] for machine in machines}
    assert_no_failures(
        {
            name: [
                *failure_unless(driver == "systemd", f"expected containerd to use systemd, found {driver}"),
                *failure_unless(
                    kubelets[name] == driver, f"expected the kubelet to use {driver} too, found {kubelets[name]}"
                ),
            ]
            for name, driver in runtime.items()
        }
    )


def read_kubelet_configuration(cluster: Cluster, node: str) -> dict[str, Any]:
    """The configuration in use by the kubelet of `node`, including defaults; raises ApiException."""
    answer = cluster.api.call_api(
        f"/api/v1/nodes/{node}/proxy/configz",
        "GET",
        response_types_map={200: "object"},
        auth_settings=["BearerToken"],
        _return_http_data_only=True,
        _request_timeout=30,
    )
    return dict(answer["kubeletconfig"])


@when("the support of the installed versions is looked up")
def look_up_support(target: Session, outlook: Outlook) -> None:
    """Adds warnings to the certificate; never fails."""
    outlook.warnings += list_warnings(target, datetime.now(UTC).date())


@then("they and the API server are one release of the declared version")
def one_release(machines: tuple[Machine, ...], guests: Guests, cluster: Cluster, environment: Environment) -> None:
    """All programs on all nodes have the API server's release."""
    release = str(client.VersionApi(cluster.api).get_code(_request_timeout=30).git_version)
    stream = environment.kubernetes.version
    found = guests.run_on_each(machines, read_kubernetes_versions)
    failures = {
        name: [
            f"expected {program} {release} like the API server, found {version}"
            for program, version in programs.items()
            if version != release
        ]
        for name, programs in found.items()
    }
    failures["API server"] = failure_unless(
        release.startswith(f"v{stream}."), f"expected a release of {stream}, found {release}"
    )
    assert_no_failures(failures)
