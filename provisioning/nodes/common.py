"""Operations for all machines, and helpers for the operations of each role."""

from io import StringIO
from typing import Any

from pyinfra import host
from pyinfra.operations import apt, files, server, systemd

from environments.roles import ROLES, Role
from provisioning.nodes import atomic, facts, installations
from provisioning.nodes.job import AptSourceJob, NodeJob
from provisioning.nodes.texts import (
    DISK_DEVICE,
    GUEST_AGENT,
    KEEP_HOST_KEYS,
    KEEP_HOST_KEYS_FILE,
    MOUNT_DISKS,
    START_GUEST_AGENT,
    UPDATE_PACKAGE_LIST,
    render,
)

# After a killed run, its apt may still run on the machine and keep the lock.
RETRIES = {"_retries": 6, "_retry_delay": 10}
# Their packages restart them, which empties a page cache or moves an address. `haproof update` does that in turn.
ATTENDED = 'Unattended-Upgrade::Package-Blacklist { "varnish$"; "libvarnishapi"; "keepalived$"; };\n'
REREAD = "/run/haproof-{}-reread"  # touched after each reload of a unit


def prepare(node: NodeJob) -> None:
    """The operations for every machine, before those of its role."""
    write_file("make apt wait for its lock", "/etc/apt/apt.conf.d/60haproof", 'DPkg::Lock::Timeout "300";\n')
    if node.role in (Role.CONTROL_PLANE, Role.NDB_SQL, Role.TUNNEL):
        write_file("limit unattended upgrades", "/etc/apt/apt.conf.d/61haproof-unattended", ATTENDED)
    # Debian deletes the backports of an old release after a year or two. Then each `apt-get update` fails.
    if host.get_fact(facts.BackportsListed):
        remove = f"sed -Ei '/^Suites:/s/ [a-z]+-backports\\b//' {facts.DEBIAN_SOURCES}"
        server.shell(name="remove backports from apt's sources", commands=[remove])
    mount_disks(node)
    finish_installations()
    write_hosts(node)
    tools()


def mount_disks(node: NodeJob) -> None:
    """Mount data disks at every boot.

    On a new machine they are mounted immediately. If the software of its role already uses the directories, the next
    restart does it (see `provisioning.actions.restarts`).
    """
    if not node.disks:
        return
    units = [name for alternatives in ROLES[node.role].units for name in alternatives]
    text = render("mount-disks.sh.j2", disks=node.disks, device=DISK_DEVICE)
    write_file("write the script that mounts disks", MOUNT_DISKS, text, mode="755")
    text = render("haproof-disks.service.j2", script=MOUNT_DISKS, units=units)
    path = "/etc/systemd/system/haproof-disks.service"
    unit = write_unit_file("write unit haproof-disks", path, text, unit="haproof-disks")
    systemd.service(name="mount disks at boot", service="haproof-disks", running=None, enabled=True)
    # A unit that is enabled keeps the dependencies of its former file.
    server.shell(
        name="require disks at boot",
        commands=["systemctl reenable --quiet haproof-disks"],
        **run_after(unit, interrupted=False),
    )
    devices = {directory: f"{DISK_DEVICE}{key}" for directory, key in node.disks.items()}
    if host.get_fact(facts.DisksToMount, devices=devices, units=units):
        # Without a restart, journald would go on writing to the old directory, which the mount hides.
        server.shell(name="mount disks", commands=[f"{MOUNT_DISKS} && systemctl restart systemd-journald"])


def write_file(name: str, path: str, text: str, *, mode: str = "644") -> Any:
    """Write a file that root owns; returns pyinfra's operation, which knows whether the file changed."""
    return atomic.put(name=name, src=StringIO(text), dest=path, mode=mode)


def run_after(written: Any, *, interrupted: bool) -> dict[str, Any]:
    """Arguments for an operation that must follow the change of a file, such as a reload.

    It runs if `written` changes the file, or if an earlier run was `interrupted` after it wrote the file.
    """
    return {} if interrupted else {"_if": written.did_change}


def write_unit_file(name: str, path: str, text: str, *, unit: str) -> Any:
    """Write a file of a systemd unit, and reload systemd if needed; returns the operation like `write_file`."""
    written = write_file(name, path, text)
    interrupted = host.get_fact(facts.UnitOutdated, unit=unit)
    systemd.daemon_reload(name="reload systemd units", **run_after(written, interrupted=interrupted))
    return written


def reload_after(written: object, name: str, unit: str, path: str, *, force: bool = False) -> None:
    """Reload a unit after its configuration at `path` was `written`; with `force`, in any case."""
    reread = REREAD.format(unit)
    interrupted = host.get_fact(facts.StartedBefore, unit=unit, path=path, reread=reread)
    reload = f"systemctl reload {unit} && touch {reread}"
    server.shell(name=name, commands=[reload], **run_after(written, interrupted=interrupted or force))


def load_rules(subject: str, unit: str, path: str, text: str) -> None:
    """Write an nftables file with one table, and have `unit` load it."""
    written = write_file(f"write {subject}", path, text)
    systemd.service(name=f"start {subject}", service=unit, running=True, enabled=True)
    # The unit stays active after `nft flush ruleset`, which Debian's nftables.service runs at each start and stop.
    reload_after(written, f"reload {subject}", unit, path, force=host.get_fact(facts.TableMissing, path=path))


def finish_installations() -> None:
    """Let apt sync its work, and finish an interrupted installation, without which apt refuses to work."""
    for path, text in installations.render_files().items():
        write_file(f"write {path}", path, text)
    if host.get_fact(facts.HalfInstalled):
        server.shell(name="finish half-installed packages", commands=[installations.render_repair()], **RETRIES)


def write_hosts(node: NodeJob) -> None:
    """Let the machine resolve the names of all machines without a name server."""
    text = render("hosts.j2", hosts=node.hosts, own_name=node.name, own_address=node.hosts[node.name])
    write_file("write /etc/hosts", "/etc/hosts", text)
    if host.get_fact(facts.HasCloudInit):
        # With Proxmox VE, cloud-init writes /etc/hosts at every boot from this template, whatever its settings.
        write_file("write the template of /etc/hosts", "/etc/cloud/templates/hosts.debian.tmpl", text)
        # Without this, cloud-init creates new host keys after any change of user or network data.
        write_file("keep SSH host keys", KEEP_HOST_KEYS_FILE, KEEP_HOST_KEYS)


def tools() -> None:
    """Install what drills need, and on virtual machines the guest agent for backups and a clean shutdown.

    Drills inject network faults with nftables. With arping they find the machine that has a virtual address.
    """
    install_packages(
        "install tools for drills", ["curl", "iproute2", "iputils-arping", "nftables", "procps", "python3"]
    )
    if host.get_fact(facts.HasAgentPort):
        install_packages("install the guest agent", [GUEST_AGENT])
        # The installation does not start it: its unit is static, and udev starts it at boot.
        systemd.service(name=START_GUEST_AGENT, service=GUEST_AGENT, running=True)


def install_packages(name: str, wanted: list[str], *, listed: bool = False) -> None:
    """Install packages; apt's lists are updated only if one of the packages is not in them.

    `listed`: `add_source` has already updated the lists.
    """
    known = listed or host.get_fact(facts.AptListsHave, packages=wanted)
    apt.packages(name=name, packages=wanted, update=not known, no_recommends=True, **RETRIES)


def add_source(name: str, described: AptSourceJob, wanted: str, *more: str) -> None:
    """Add an apt source with its key, and update its list if the package `wanted` or one of `more` is not in it."""
    files.directory(name="create the directory of apt keys", path="/etc/apt/keyrings", mode="755")
    write_file(f"write the apt key of {name}", f"/etc/apt/keyrings/{described.name}-apt-keyring.asc", described.key)
    write_file(
        f"write the apt source of {name}",
        f"/etc/apt/sources.list.d/{described.name}.list",
        render("source.list.j2", source=described),
    )
    if not host.get_fact(facts.AptListsHave, packages=[wanted, *more]):
        server.shell(
            name=UPDATE_PACKAGE_LIST.format(name),
            # Only of this source: other packages do not need newer lists.
            commands=[
                f"apt-get update -o Dir::Etc::sourcelist=sources.list.d/{described.name}.list "
                "-o Dir::Etc::sourceparts=- -o APT::Get::List-Cleanup=0"
            ],
            **RETRIES,
        )
