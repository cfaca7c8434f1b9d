"""Preparation of machines, tested without a machine: parsed facts and planned pyinfra operations."""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from environments.load import find_environment, load_environment
from environments.model import Environment
from environments.roles import Role
from provisioning.actions.ndb import DATA_DIRECTORY
from provisioning.actions.preparation import (
    create_node_job,
    create_page_cache_job,
    ndb_members,
    nfs_job,
    virtual_address_jobs,
)
from provisioning.edge.connector import UNIT
from provisioning.nodes import (
    common,
    facts,
    helm,
    keepalived,
    kubernetes,
    ndb,
    nfs,
    nfs_client,
    page_cache,
    roles,
    speaker,
    texts,
    tunnel,
)
from provisioning.nodes.job import (
    AptSourceJob,
    HelmJob,
    Job,
    KubernetesJob,
    NdbJob,
    NfsJob,
    VirtualAddressJob,
)
from provisioning.target.survey import node_ids
from tests.repository.test_drift_detection import list_documented_names

SOURCE = AptSourceJob(name="any", url="http://192.0.2.1/", suite="/", components=(), key="")


@pytest.fixture
def job(environment: Environment) -> Job:
    """The lab's machines, with package sources that do not exist."""
    management, data, sql = ndb_members(environment, node_ids(environment))
    settings = environment.ndb.model_dump(include={"replicas", "data_memory_mib", "heartbeat_interval_ms"})
    return Job(
        apply=True,
        nodes=tuple(create_node_job(environment, machine, {"/var/log": "scsi2"}) for machine in environment.machines),
        user="debian",
        key="/key",
        known_hosts="/known_hosts",
        kubernetes=KubernetesJob(source=SOURCE, registry_mirror=None, sysctls={}, pool=str(environment.metallb.range)),
        ndb=NdbJob(
            source=SOURCE,
            parameters={},
            default_storage_engine="ndbcluster",
            data_directory=DATA_DIRECTORY,
            management=management,
            data=data,
            sql=sql,
            **settings,
        ),
        nfs=nfs_job(environment),
        helm=HelmJob(source=SOURCE, machine="srvk8s-master01", repositories={}),
        tunnel=SOURCE,
        # The lab has no virtual address for the API.
        virtual_addresses=(
            VirtualAddressJob(role=Role.NDB_SQL, address="172.31.0.119/24", members={"srvdbm-sql01": "172.31.0.120"}),
        ),
    )


# Facts


@pytest.fixture
def systemctl(tmp_path: Path) -> Callable[..., dict[str, str]]:
    """Return a function that writes a fake systemctl for one unit, and returns variables with it in PATH."""

    def write(*, active: bool = True, output: str = "") -> dict[str, str]:
        program = tmp_path / "systemctl"
        program.write_text(
            f"""#!/bin/sh
            case "$*" in
                is-active*) exit {0 if active else 3} ;;
                *ExecMainStartTimestamp*--timestamp=us+utc* | *--timestamp=us+utc*ExecMainStartTimestamp*) ;;
                *Timestamp*) echo "not to the microsecond" && exit ;;
            esac
            echo "{output}"
            """
        )
        program.chmod(0o755)
        return {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}

    return write


def run_fact_command(command: str, env: dict[str, str]) -> list[str]:
    """Return the output lines of a fact's command. It must exit with 0, as pyinfra requires."""
    return subprocess.run(["sh", "-c", command], env=env, capture_output=True, text=True, check=True).stdout.split("\n")


# The file was written on 2020-01-01 at 12:00:00.5 UTC.
@pytest.mark.parametrize(
    ("active", "started", "expected"),
    [
        (True, "Wed 2020-01-01 12:00:00.499999 UTC", True),
        (True, "Wed 2020-01-01 12:00:00.500001 UTC", False),
        (True, "Wed 2020-01-01 13:00:00.000000 UTC", False),
        (False, "Wed 2020-01-01 11:00:00.000000 UTC", False),
    ],
)
def test_started_before_detects_service_older_than_its_file(
    systemctl: Callable[..., dict[str, str]], tmp_path: Path, active: bool, started: str, expected: bool
) -> None:
    file = tmp_path / "config"
    file.touch()
    os.utime(file, ns=(1577880000_500000000, 1577880000_500000000))
    fact = facts.StartedBefore()
    lines = run_fact_command(fact.command("containerd", str(file)), systemctl(active=active, output=started))
    assert fact.process(lines) is expected


def test_missing_file_causes_no_restart(systemctl: Callable[..., dict[str, str]], tmp_path: Path) -> None:
    fact = facts.StartedBefore()
    output = "Wed 2020-01-01 12:00:00.499999 UTC"
    assert not fact.process(
        run_fact_command(fact.command("containerd", str(tmp_path / "none")), systemctl(output=output))
    )


@pytest.mark.parametrize("output", ["yes", "no"])
def test_unit_outdated_detects_changed_unit_file(systemctl: Callable[..., dict[str, str]], output: str) -> None:
    fact = facts.UnitOutdated()
    assert fact.process(run_fact_command(fact.command("mysql"), systemctl(output=output))) is (output == "yes")


def test_nf_conntrack_is_loaded_on_a_new_virtual_machine(tmp_path: Path) -> None:
    """There, net/netfilter has only the settings of the kernel's own nf_log."""
    (tmp_path / "sys/net/netfilter/nf_log").mkdir(parents=True)
    (tmp_path / "filesystems").write_text("nodev\toverlay\n")
    command = facts.MissingKernelFeatures.command.replace("/proc", str(tmp_path))
    assert "nf_conntrack" in run_fact_command(command, {**os.environ})
    (tmp_path / "sys/net/netfilter/nf_conntrack_max").touch()
    assert "nf_conntrack" not in run_fact_command(command, {**os.environ})


# Output of exportfs (nfs-utils 2.6) for the export of the design document.
EXPORTED = (
    "/mnt/shared/wordpress  172.31.0.21(sync,wdelay,hide,no_subtree_check,sec=sys,rw,no_root_squash,no_all_squash)"
)


@pytest.mark.parametrize(
    ("lines", "root_squash", "differ"),
    [
        ([EXPORTED], False, False),
        ([EXPORTED], True, True),
        ([EXPORTED.replace("rw", "ro")], False, True),
        ([EXPORTED.replace("172.31.0.21", "172.31.0.0/24")], False, True),
        ([EXPORTED, EXPORTED.replace("wordpress", "other")], False, True),
        ([], False, True),
    ],
)
def test_exports_are_compared_with_active_exports(lines: list[str], root_squash: bool, differ: bool) -> None:
    export = NfsJob(directory="/mnt/shared/wordpress", clients=("172.31.0.21",), root_squash=root_squash)
    declared = {f"{export.directory} 172.31.0.21": set(nfs.list_export_options(export))}
    assert nfs.exports_differ(facts.Exported().process(lines), declared) is differ


# Restarts after changed files


class FakeHost:
    """A fake pyinfra host: it returns facts, and records the planned operations by name."""

    def __init__(self, **fact_values: Any) -> None:
        self.fact_values = fact_values
        self.planned: dict[str, dict[str, Any]] = {}

    def get_fact(self, fact: type[Any], **_: Any) -> Any:
        return self.fact_values.get(fact.__name__, fact.default())

    def operation(self, *, name: str, **arguments: Any) -> Any:
        self.planned[name] = arguments
        return mock.Mock(did_change=f"when {name} changed")

    def plan_operations(self, monkeypatch: pytest.MonkeyPatch, prepare: Callable[[], None]) -> None:
        """Plan the operations of `prepare`."""
        names = ("daemon_reload", "directory", "file", "link", "packages", "put", "service", "shell", "sysctl", "user")
        operations = mock.Mock(**dict.fromkeys(names, self.operation))
        for module in (common, helm, keepalived, kubernetes, ndb, nfs, nfs_client, page_cache, speaker, tunnel):
            for name in ("host", "systemd", "server", "files", "apt", "atomic"):
                if hasattr(module, name):
                    monkeypatch.setattr(module, name, self if name == "host" else operations)
        prepare()


FOLLOW_UPS = [
    (Role.WORKER, {"StartedBefore": True}, "reload the speaker's ARP filter", "write the speaker's ARP filter"),
    (Role.WORKER, {"TableMissing": True}, "reload the speaker's ARP filter", "write the speaker's ARP filter"),
    (Role.WORKER, {"StartedBefore": True}, "restart containerd", "write containerd's configuration"),
    (Role.NFS, {"StartedBefore": True}, "reload exports of nfs-ganesha", "write exports of nfs-ganesha"),
    (Role.NFS, {"KernelServesNfs": True, "Exported": {}}, "reload exports", "write exports"),
    (Role.NDB_DATA, {"UnitOutdated": True}, "reload systemd units", "write unit ndbmtd"),
    (Role.NDB_SQL, {"StartedBefore": True}, "reload keepalived", "write keepalived's configuration"),
    (Role.TUNNEL, {"UnitOutdated": True}, "restart the connector", "write the unit of the connector"),
    (Role.TUNNEL, {"StartedBefore": True}, "restart the connector", "write the unit of the connector"),
    (Role.TUNNEL, {"StartedBefore": True}, "restart systemd-resolved", "close port 5355 (LLMNR)"),
]
NODES = ("172.31.0.11", "172.31.0.12", "172.31.0.21", "172.31.0.22", "172.31.0.23")
OPTIONS = {"rw", "sync", "no_subtree_check", "no_root_squash"}
APPLIED_FACTS = {"Exported": {f"/mnt/shared/wordpress {node}": OPTIONS for node in NODES}}


@pytest.mark.parametrize(("role", "interrupted", "follow_up", "file"), FOLLOW_UPS)
def test_next_run_completes_restarts_of_interrupted_run(
    monkeypatch: pytest.MonkeyPatch,
    job: Job,
    role: Role,
    interrupted: dict[str, Any],
    follow_up: str,
    file: str,
) -> None:
    node = next(node for node in job.nodes if node.role is role)
    applied = {**APPLIED_FACTS, "KernelServesNfs": interrupted.get("KernelServesNfs", False)}
    for fact_values, condition in ((applied, f"when {file} changed"), ({**applied, **interrupted}, None)):
        host = FakeHost(**fact_values)
        host.plan_operations(monkeypatch, lambda: roles.prepare(job, node))
        assert host.planned[follow_up].get("_if") == condition
    assert follow_up == "reload systemd units" or host.planned[follow_up].keys() & {"restarted", "commands"}


def plan_page_cache(monkeypatch, job, name, clients=(), **fact_values):
    environment = load_environment(find_environment("cached"))
    site = environment.wordpress.model_copy(update={"vip_clients": clients})
    environment = environment.model_copy(update={"wordpress": site})
    changes = {"page_cache": create_page_cache_job(environment), "virtual_addresses": virtual_address_jobs(environment)}
    host, node = FakeHost(**fact_values), create_node_job(environment, environment.machine(name))
    host.plan_operations(monkeypatch, lambda: roles.prepare(job.model_copy(update=changes), node))
    return host.planned


def test_only_the_caches_reach_the_port_of_a_worker(monkeypatch, job):
    rules = plan_page_cache(monkeypatch, job, "srvk8s-worker01")["write the cache's firewall"]["src"].getvalue()
    assert re.search(r"daddr { 172.31.0.21 } tcp dport 30080 .* saddr != { 172.31.0.250/31 } drop", rules)


@pytest.mark.parametrize("clients", [(), (IPv4Network("172.31.0.0/24"), IPv4Network("172.31.0.1/32"))])
def test_vip_clients_restrict_the_caches(monkeypatch, job, clients):
    planned = plan_page_cache(monkeypatch, job, "srv-tunnel01", clients)
    rules, vcl = (
        planned[f"write the {file}"]["src"].getvalue() for file in ("cache's firewall", "rules of the page cache")
    )
    assert ("drop" in rules) is ("saddr != { 127.0.0.1/32, 172.31.0.0/24 }" in rules) is bool(clients)
    assert ('"172.31.0.0"/24;' in vcl) is bool(clients)


def test_page_cache_is_installed_in_an_order_that_keeps_the_site_up(monkeypatch, job):
    names = list(plan_page_cache(monkeypatch, job, "srv-tunnel01"))
    order = ["write the unit of the page cache", "install the page cache", "start the page cache"]
    order += ["stop the connector with the cache", "let keepalived wait for the address", "install keepalived"]
    assert [name for name in names if name in order] == order


def test_connector_starts_only_after_a_first_crawl_that_may_fail(monkeypatch, job):
    planned = plan_page_cache(monkeypatch, job, "srv-tunnel01")
    unit, drop_in = (
        planned[name]["src"].getvalue()
        for name in ("write the unit of the page cache", "stop the connector with the cache")
    )
    assert re.search(r"\nExecStartPost=-.*\n.*timeout 15 .*crawler.py /tmp \d+ www.example.org=127.0.0.1:8080\n", unit)
    assert "After=varnish.service" in drop_in


@pytest.mark.parametrize("name", ["reload the rules of the page cache", "restart the page cache"])
def test_page_cache_follows_its_files_after_an_interrupted_run(monkeypatch, job, name):
    assert plan_page_cache(monkeypatch, job, "srv-tunnel01")[name].get("_if")
    assert not plan_page_cache(monkeypatch, job, "srv-tunnel01", StartedBefore=True)[name].get("_if")


def test_restart_of_tunnel_client_reloads_unit(monkeypatch: pytest.MonkeyPatch, job: Job) -> None:
    host = FakeHost(UnitOutdated=True)
    node = next(node for node in job.nodes if node.role is Role.TUNNEL)
    host.plan_operations(monkeypatch, lambda: tunnel.prepare(job, node))
    planned = host.planned["restart the connector"]
    assert (planned["service"], planned["daemon_reload"], planned["restarted"]) == (UNIT, True, True)


@pytest.mark.parametrize("due", [True, False])
def test_tunnel_client_is_updated_before_its_support_ends(monkeypatch: pytest.MonkeyPatch, job: Job, due: bool) -> None:
    """No build updates packages otherwise, nor does Debian's unattended-upgrades update those of other publishers."""
    host = FakeHost(UpdateDue=due)
    node = next(node for node in job.nodes if node.role is Role.TUNNEL)
    host.plan_operations(monkeypatch, lambda: tunnel.prepare(job, node))
    assert ("update the connector" in host.planned) is due


def test_machine_names_survive_reboot(monkeypatch: pytest.MonkeyPatch, job: Job) -> None:
    """At every boot, cloud-init writes /etc/hosts from its template and replaces text after a dollar sign."""
    for cloud_init in (True, False):
        host = FakeHost(HasCloudInit=cloud_init)
        host.plan_operations(monkeypatch, lambda: common.prepare(job.nodes[0]))
        written = {
            arguments["dest"]: arguments["src"].getvalue() for arguments in host.planned.values() if "dest" in arguments
        }
        assert "172.31.0.11 srvk8s-master01" in written["/etc/hosts"].splitlines()
        assert "$" not in written["/etc/hosts"]
        assert written.get("/etc/cloud/templates/hosts.debian.tmpl") == (written["/etc/hosts"] if cloud_init else None)
        assert any("ssh_deletekeys: false" in text for text in written.values()) is cloud_init


def test_apt_waits_for_its_lock(monkeypatch: pytest.MonkeyPatch, job: Job) -> None:
    """On real machines, unattended-upgrades may hold the lock."""
    host = FakeHost()
    host.plan_operations(monkeypatch, lambda: common.prepare(job.nodes[0]))
    first = next(iter(host.planned.values()))
    assert first["dest"].startswith("/etc/apt/apt.conf.d/")
    assert first["src"].getvalue() == 'DPkg::Lock::Timeout "300";\n'


def test_backports_are_removed_from_apt_sources(monkeypatch: pytest.MonkeyPatch, job: Job, tmp_path: Path) -> None:
    """The file of Debian 12's cloud image. Debian 11's backports were deleted in July 2025."""
    host, sources = FakeHost(BackportsListed=True), tmp_path / "debian.sources"
    sources.write_text("Types: deb deb-src\nSuites: bookworm bookworm-updates bookworm-backports\nComponents: main\n")
    fact = facts.BackportsListed()
    command = fact.command.replace(facts.DEBIAN_SOURCES, str(sources))
    assert fact.process(run_fact_command(command, {**os.environ}))
    host.plan_operations(monkeypatch, lambda: common.prepare(job.nodes[0]))
    (remove,) = host.planned["remove backports from apt's sources"]["commands"]
    subprocess.run(["sh", "-c", remove.replace(facts.DEBIAN_SOURCES, str(sources))], check=True)
    assert sources.read_text() == "Types: deb deb-src\nSuites: bookworm bookworm-updates\nComponents: main\n"
    assert not fact.process(run_fact_command(command, {**os.environ}))


def test_machines_have_packages_that_drills_need(monkeypatch: pytest.MonkeyPatch, job: Job) -> None:
    """Debian's cloud image lacks some of them. Without arping, no drill starts on a computer behind a router."""
    for has_agent_port in (True, False):
        host = FakeHost(HasAgentPort=has_agent_port)
        host.plan_operations(monkeypatch, lambda: common.prepare(job.nodes[0]))
        packages = [name for arguments in host.planned.values() for name in arguments.get("packages", [])]
        tools = ["curl", "iproute2", "iputils-arping", "nftables", "procps", "python3"]
        assert packages == tools + ["qemu-guest-agent"] * has_agent_port
        started = {"service": "qemu-guest-agent", "running": True} if has_agent_port else None
        assert host.planned.get("start the guest agent") == started


@pytest.mark.parametrize("role", [Role.NDB_MANAGEMENT, Role.NDB_DATA])
def test_user_of_database_exists_before_its_directory(monkeypatch: pytest.MonkeyPatch, job: Job, role: Role) -> None:
    """MySQL's packages for management and data nodes have no script that creates it (packaging/deb-in)."""
    host, node = FakeHost(), next(node for node in job.nodes if node.role is role)
    host.plan_operations(monkeypatch, lambda: roles.prepare(job, node))
    names = [name for name, arguments in host.planned.items() if arguments.get("user") == "mysql"]
    assert names == ["create the user mysql", "create the data directory"]


# Files


@pytest.mark.parametrize("root_squash", [True, False])
def test_both_nfs_servers_use_export_settings(environment: Environment, root_squash: bool) -> None:
    settings = environment.nfs.model_copy(update={"root_squash": root_squash, "clients": (IPv4Network("10.1.0.0/16"),)})
    export = nfs_job(environment.model_copy(update={"nfs": settings}))
    exports = texts.render("exports.j2", export=export, options=nfs.list_export_options(export))
    squash = "root_squash" if root_squash else "no_root_squash"
    (line,) = [line for line in exports.splitlines() if not line.startswith("#")]
    clients = [f"{client}(rw,sync,no_subtree_check,{squash})" for client in ("10.1.0.0/16", *NODES)]
    assert line.split() == ["/mnt/shared/wordpress", *clients]
    ganesha = texts.render("ganesha.conf.j2", export=export)
    assert f"Squash = {'Root_Squash' if root_squash else 'No_Root_Squash'};" in ganesha
    assert ganesha.count("Squash = ") == 1
    assert "Path = /mnt/shared/wordpress;" in ganesha
    assert "Attr_Expiration_Time = 1;" in ganesha
    assert f"Clients = 10.1.0.0/16, {', '.join(NODES)};" in ganesha


@pytest.mark.parametrize("role", [Role.CONTROL_PLANE, Role.WORKER])
def test_control_plane_renews_its_certificates(monkeypatch: pytest.MonkeyPatch, job: Job, role: Role) -> None:
    host, node = FakeHost(), next(node for node in job.nodes if node.role is role)
    job = job.model_copy(update={"helm": None})
    host.plan_operations(monkeypatch, lambda: kubernetes.prepare(job, node))
    timer = host.planned.get("renew certificates periodically", {})
    expected = {"service": "haproof-certificates.timer", "running": True, "enabled": True}
    assert timer == (expected if role is Role.CONTROL_PLANE else {})


def test_programs_of_the_control_plane_restart_with_new_certificates() -> None:
    """The API server too: its loopback certificate lasts a year from its start (kubernetes/kubernetes#86552)."""
    unit = texts.render("haproof-certificates.service.j2")
    renew, sync, restart = re.findall(r"^ExecStart=(.*)$", unit, re.MULTILINE)
    assert (renew, sync) == ("/usr/bin/kubeadm certs renew all", "/usr/bin/sync")
    containers = "kube-apiserver\nkube-controller-manager\nkube-scheduler\nkube-proxy\netcd"
    crictl = f"""crictl() {{ if [ $1 = ps ]; then echo '{containers}' | grep -E "$4"; else echo "$@"; fi; }}"""
    shell, option, script = shlex.split(restart.replace("$$", "$"))
    result = subprocess.run([shell, option, f"{crictl}; {script}"], capture_output=True, text=True, check=True)
    assert result.stdout == "stop kube-apiserver kube-controller-manager kube-scheduler\n"


def test_tunnel_client_has_a_sandbox(tmp_path: Path) -> None:
    """The tunnel client is exposed to the Internet. systemd rates units without a sandbox 9.6 of 10 (worst: 10)."""
    unit = tmp_path / "cloudflared.service"
    unit.write_text(texts.render("cloudflared.service.j2", credentials="/etc/cloudflared/environment"))
    command = ["systemd-analyze", "security", "--offline=true", "--threshold=20", "--no-pager", str(unit)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout[-300:] + result.stderr


def test_chart_repository_url_is_quoted_for_shell(monkeypatch: pytest.MonkeyPatch, job: Job) -> None:
    url = "https://example.org/charts?a=b&c=$(id);true"
    helm_job = HelmJob(source=SOURCE, machine="srvk8s-master01", repositories={"ours": url})
    host = FakeHost(ChartRepositories={})
    node = next(node for node in job.nodes if node.name == helm_job.machine)
    job_with_chart = job.model_copy(update={"helm": helm_job})
    host.plan_operations(monkeypatch, lambda: helm.prepare(job_with_chart, node))
    (command,) = host.planned["add the chart repository ours"]["commands"]
    script = f'helm() {{ printf %s "$5"; }}; {command}'
    assert subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True).stdout == url


def test_chart_repository_removed_from_file_is_removed(monkeypatch: pytest.MonkeyPatch, job: Job) -> None:
    host = FakeHost(ChartRepositories={"theirs": "https://example.org/charts"})
    host.plan_operations(monkeypatch, lambda: helm.prepare(job, job.nodes[0]))
    assert host.planned["remove the chart repository theirs"]["commands"] == ["helm repo remove theirs"]


@pytest.mark.parametrize("removed", [True, False])
def test_registry_mirror_removed_from_file_is_removed(monkeypatch: pytest.MonkeyPatch, job: Job, removed: bool) -> None:
    """Without a recorded mirror, these files were written manually."""
    settings = KubernetesJob(source=SOURCE, registry_mirror=None, removes_mirror=removed, sysctls={})
    host = FakeHost()
    host.plan_operations(monkeypatch, lambda: kubernetes.container_runtime(settings))
    deleted = [arguments["path"] for arguments in host.planned.values() if arguments.get("present") is False]
    registries = kubernetes.REGISTRIES if removed else []
    assert deleted == [f"/etc/containerd/certs.d/{registry}/hosts.toml" for registry in registries]


def test_database_tools_can_connect_from_management_node_only(job: Job) -> None:
    """Otherwise any machine in the network could read and write all tables. Data nodes need no restart for this."""
    configs = {role: texts.ndb_config(job.ndb, role, "") for role in (Role.NDB_MANAGEMENT, Role.NDB_DATA)}
    assert configs[Role.NDB_MANAGEMENT].count("[api]\nHostName=10.20.20.210\n") == 2
    assert configs[Role.NDB_DATA].endswith("\n[api]\n[api]\n")
    assert configs[Role.NDB_MANAGEMENT].replace("[api]\nHostName=10.20.20.210", "[api]") == configs[Role.NDB_DATA]


def test_nfs_clients_are_kubernetes_nodes_only(environment: Environment) -> None:
    """Otherwise root on another machine in the network, such as the tunnel's, could replace the site's PHP code."""
    assert nfs_job(environment).clients == NODES
    assert nfs_job(environment, ["172.31.0.9"]).clients == ("172.31.0.9", *NODES)


@pytest.mark.parametrize("kernel", [True, False])
def test_nfs_server_depends_on_kernel_support(monkeypatch: pytest.MonkeyPatch, job: Job, kernel: bool) -> None:
    host = FakeHost(KernelServesNfs=kernel)
    node = next(node for node in job.nodes if node.role is Role.NFS)
    host.plan_operations(monkeypatch, lambda: nfs.prepare(job, node))
    name, path = (
        ("write exports", "/etc/exports") if kernel else ("write exports of nfs-ganesha", "/etc/ganesha/ganesha.conf")
    )
    assert host.planned[name]["dest"] == path
    assert ("start nfs-server at boot" in host.planned) is kernel
    assert ("start nfs-ganesha at boot" in host.planned) is not kernel


def test_environments_disable_root_squash(environment: Environment) -> None:
    """The environment files give the reason: the export of the design document would squash root."""
    assert environment.nfs.root_squash is False
    assert type(environment.nfs).model_validate({"export": "/x"}).root_squash is True
    for name in ("lab", "seed"):
        (line,) = [line for line in find_environment(name).read_text().splitlines() if line.startswith("root_squash")]
        assert "# chosen: " in line


@pytest.mark.parametrize("role", Role)
def test_documentation_lists_every_file_and_service(monkeypatch: pytest.MonkeyPatch, job: Job, role: Role) -> None:
    documented = list_documented_names("Files, packages and services on the machines")
    job = job.model_copy(
        update={
            "kubernetes": KubernetesJob(source=SOURCE, registry_mirror="http://192.0.2.1", sysctls={}),
            "helm": None,
        }
    )
    node = next(node for node in job.nodes if node.role is role)
    for kernel in (True, False):
        host = FakeHost(KernelServesNfs=kernel)
        host.plan_operations(monkeypatch, lambda: roles.prepare(job, node))
        declared = {
            str(arguments[key])
            for arguments in host.planned.values()
            for key in ("dest", "path", "persist_file", "service")
            if key in arguments
        }
        assert declared
        assert [
            name for name in declared if not any(name == path or name.startswith(f"{path}/") for path in documented)
        ] == []


# Listens on the ports of MySQL and a data node. Later connects to the data node.
SERVICES = """
import socket
sockets = [socket.create_server(("127.0.0.1", port)) for port in (3306, 11860)]
print(flush=True); input()
sockets.append(socket.create_connection(("127.0.0.1", 11860)))
print(flush=True); input()
"""
CHECKS = """
ip link set lo up
check() { sh check-ndb-sql; echo $?; }
check
coproc "$1" -c "$2"
read <&${COPROC[0]}; check; echo >&${COPROC[1]}
read <&${COPROC[0]}; check; echo >&${COPROC[1]}
"""


@pytest.mark.parametrize("role", [Role.CONTROL_PLANE, Role.WORKER])
def test_crictl_is_installed_by_name(monkeypatch: pytest.MonkeyPatch, job: Job, role: Role) -> None:
    host, node = FakeHost(), next(node for node in job.nodes if node.role is role)
    host.plan_operations(monkeypatch, lambda: kubernetes.prepare(job.model_copy(update={"helm": None}), node))
    assert "cri-tools" in host.planned["install Kubernetes packages"]["packages"]


def test_unattended_upgrades_restart_no_page_cache(monkeypatch: pytest.MonkeyPatch, job: Job) -> None:
    host, node = FakeHost(), next(node for node in job.nodes if node.role is Role.TUNNEL)
    host.plan_operations(monkeypatch, lambda: common.prepare(node))
    patterns = re.findall(r'"(.+?)";', host.planned["limit unattended upgrades"]["src"].getvalue())
    packages = ("varnish", "libvarnishapi3", "keepalived", "openssl")
    assert [name for name in packages if not re.match("|".join(patterns), name)] == ["openssl"]


def test_machine_can_have_virtual_address_while_its_service_works(tmp_path: Path) -> None:
    if subprocess.run(["unshare", "--net", "true"], capture_output=True, check=False).returncode:
        pytest.skip("cannot create a network namespace")
    (tmp_path / "check-ndb-sql").write_text(texts.render("check-ndb-sql.j2"))
    command = ["unshare", "--net", "bash", "-c", CHECKS, "bash", sys.executable, SERVICES]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=30, check=False)
    assert result.stdout.splitlines() == ["1", "1", "0"], result.stderr


def test_virtual_address_is_shared_by_machines_of_its_role() -> None:
    api, sql = virtual_address_jobs(load_environment(find_environment("ha")))
    assert (api.address, sql.address) == ("172.31.0.10/24", "172.31.0.119/24")
    assert list(api.members.values()) == ["172.31.0.11", "172.31.0.12", "172.31.0.13"]
    assert sql.members == {"srvdbm-sql01": "172.31.0.120", "srvdbm-sql02": "172.31.0.121"}
    jobs = virtual_address_jobs(load_environment(find_environment("ha")), ["10.20.20.222", "172.31.0.122"])
    assert {job.leaving for job in jobs} == {("172.31.0.122",)}, "two machines would have the address"
    jobs = virtual_address_jobs(load_environment(find_environment("ha")), former=["172.31.0.118"])
    assert [(job.address, job.members == sql.members) for job in jobs[1:]] == [
        ("172.31.0.119/24", True),
        ("172.31.0.118/24", True),
    ]


def test_keepalived_has_an_instance_for_each_address(monkeypatch: pytest.MonkeyPatch, job: Job) -> None:
    (declared,) = job.virtual_addresses
    former = declared.model_copy(update={"address": "172.31.0.118/24"})
    node = next(node for node in job.nodes if node.role is Role.NDB_SQL)
    host = FakeHost(InterfaceWith="eth1")
    job = job.model_copy(update={"virtual_addresses": (declared, former)})
    host.plan_operations(monkeypatch, lambda: keepalived.prepare(job, node))
    text = host.planned["write keepalived's configuration"]["src"].getvalue()
    instances = re.findall(r"vrrp_instance (\w+) .*?virtual_router_id (\d+).*?([\d./]+) dev eth1", text, re.DOTALL)
    assert instances == [("virtual_address", "68", "172.31.0.119/24"), ("virtual_address2", "67", "172.31.0.118/24")]
