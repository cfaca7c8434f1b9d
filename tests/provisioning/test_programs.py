"""Each program that haproof runs on a machine is in Debian's base system, or in a package that it installs by name."""

import ast
import re
from pathlib import Path

import pytest

from environments.load import find_environment, load_environment
from environments.roles import Role
from provisioning.actions.preparation import create_page_cache_job
from provisioning.nodes import roles
from steps.site import restore
from tests.provisioning.test_nodes import FakeHost, job  # noqa: F401 - a fixture

ROOT = Path(__file__).parents[2]
# A word where a shell expects a command, before an option, a path, a quote or a variable.
COMMAND = re.compile(
    r"(?:^|\| |; |&& |[$<]\(|Exec\w+=[-+]?)\s*(?:(?:if|elif|then|else|do|until|while|!|exec|xargs|timeout \S+) )*"
    r"(?:/(?:usr/)?s?bin/)?([a-z][\w.-]+)(?= +(?:[a-z]+ )?(?:--?[a-zA-Z0-9]|[/'\"$]))",
    re.MULTILINE,
)
ALL, NODES, MASTERS = tuple(Role), (Role.CONTROL_PLANE, Role.WORKER), (Role.CONTROL_PLANE,)
SPARE = "the machine that restores a backup"
MYSQL = "mysql-cluster-community"
# The programs of each package, and the machines that run them.
INSTALLED = {
    "cloudflared": ("cloudflared", (Role.TUNNEL,)),
    "cri-tools": ("crictl", NODES),
    "curl": ("curl", (*ALL, SPARE)),
    "helm": ("helm", MASTERS),
    "iproute2": ("ip ss tc", ALL),
    "iptables": ("iptables-legacy-save", NODES),
    "iputils-arping": ("arping", ALL),
    "kubeadm": ("kubeadm", NODES),
    "kubectl": ("kubectl", NODES),
    "kubelet": ("kubelet", NODES),
    f"{MYSQL}-client": ("mysql mysqldump ndb_mgm", (Role.NDB_MANAGEMENT, Role.NDB_DATA, Role.NDB_SQL, Role.NFS, SPARE)),
    f"{MYSQL}-data-node": ("ndbmtd ndb_restore", (Role.NDB_DATA,)),
    f"{MYSQL}-management-server": ("ndb_mgmd", (Role.NDB_MANAGEMENT,)),
    f"{MYSQL}-server": ("mysqld", (Role.NDB_SQL, SPARE)),
    "nfs-common": ("showmount", NODES),
    "nfs-ganesha": ("ganesha.nfsd", (Role.NFS,)),
    "nfs-kernel-server": ("exportfs", (Role.NFS,)),
    "nftables": ("nft", (*ALL, SPARE)),
    "openssl": ("openssl", MASTERS),
    "php-cli": ("php", (SPARE,)),
    "procps": ("pgrep pkill ps sysctl", ALL),
    "python3": ("python3", ALL),
    "restic": ("restic", (Role.NFS, SPARE)),
    "varnish": ("varnishd varnishadm varnishstat varnishlog varnishncsa varnishreload", (Role.TUNNEL,)),
    "zstd": ("zstd", NODES),
}
NOT_INSTALLED = {
    "installed for a NAS only": "rsync",
    "functions of `provisioning.nas.jobs` and `.mounts`": "without_nas problem",
    "Debian's packages of the priorities required and important": """
        apt-cache apt-get apt-mark awk base64 basename bash blkid blockdev cat chmod chown cmp cp cut date dd df dirname
        dpkg dpkg-query du e2fsck e2label env fallocate find findmnt flock getent grep gzip head hostname id install
        journalctl ln ls lsattr mkdir mkfs.ext4 mktemp modprobe mount mountpoint mv nice nproc nsenter paste pidof
        readlink resize2fs rm rmdir sed seq setpriv setsid sh sha256sum sleep sort stat swapoff sync systemctl
        systemd-analyze systemd-detect-virt systemd-run tail tar tee timeout touch tr tune2fs umount uname uniq unshare
        wc xargs
    """,
    "the shell": """
        case cd command echo eval exec exit export if jobs kill local mapfile printf read return set test trap wait
    """,
    "the cloud image: without them, haproof cannot log in": "cloud-init sudo",
    "run in a container, or on another computer": "busybox docker-entrypoint.sh haproof python qm ssh wget",
    "words of messages, subcommands and other languages": """
        add and at else for from has in include init invalid of on or print remove run see snapshots stats the to
        upgrade use with write
    """,
}


def list_programs(text):
    text = re.sub(r"(?m)^\s*#.*", "", text)
    return {*COMMAND.findall(text)} - {*re.findall(r"(\w+) ?\(\) ?[{(]", text)}  # without its own functions


def read_scripts(file):
    if file.suffix != ".py":
        return file.read_text() if re.search(r"\.sh|\.service|^check-|^kubelet\.conf", file.name) else ""
    nodes = list(ast.walk(ast.parse(file.read_text())))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    return "\n".join(str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)


def test_programs_are_found_in_a_script():
    script = "own() {\n jq -r .a; }\nif ! conntrack -L | own -x; then a=$(/usr/sbin/ethtool $card); fi\n# socat -V"
    assert list_programs(script) == {"jq", "conntrack", "ethtool"}


def test_origin_of_each_program_is_known():
    known = {*" ".join([*NOT_INSTALLED.values(), *(programs for programs, _ in INSTALLED.values())]).split()}
    folders = (ROOT / name for name in ("provisioning", "clients", "health", "chaos", "steps", "certificate"))
    files = [file for folder in folders for file in folder.rglob("*") if file.suffix in (".py", ".sh", ".j2")]
    unknown = {name: file.name for file in files for name in list_programs(read_scripts(file)) - known}
    assert not unknown, f"install their packages, and add them to INSTALLED; or else to NOT_INSTALLED: {unknown}"


@pytest.mark.parametrize("role", Role)
def test_machine_gets_the_packages_of_its_programs_by_name(monkeypatch, job, role):  # noqa: F811 - the fixture
    cached = job.model_copy(update={"page_cache": create_page_cache_job(load_environment(find_environment("cached")))})
    node, installed = next(node for node in job.nodes if node.role is role), set()
    for has_nfsd in (True, False):
        host = FakeHost(KernelServesNfs=has_nfsd)
        host.plan_operations(monkeypatch, lambda: roles.prepare(cached, node))
        installed |= {name for arguments in host.planned.values() for name in arguments.get("packages", ())}
    assert {name for name, (_, users) in INSTALLED.items() if role in users} <= installed


def test_spare_machine_gets_the_packages_of_its_programs_by_name():
    assert {name for name, (_, users) in INSTALLED.items() if SPARE in users} <= {*restore.PACKAGES}
