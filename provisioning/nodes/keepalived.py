"""Lets one machine of several have a virtual address, with keepalived: the address moves if the machine fails."""

from ipaddress import IPv4Interface

from pyinfra import host
from pyinfra.operations import server, systemd

from environments.roles import Role
from provisioning.nodes import facts
from provisioning.nodes.common import install_packages, run_after, write_file
from provisioning.nodes.job import Job, NodeJob, VirtualAddressJob
from provisioning.nodes.texts import render
from provisioning.page_cache.layout import CHECK_PATH, EMPTIED, FILLED_CHECK, TUNNEL_LISTENER

CONFIG = "/etc/keepalived/keepalived.conf"
CHECK = "/etc/keepalived/check"
GIVE_WAY = "/etc/keepalived/give-way"
RELEASE_IDS = "/etc/keepalived/release-ids"
SERVED = "/run/haproof-served"  # exists while an SQL node has the address
REREAD = "/run/haproof-keepalived"  # touched after each reload of the configuration


def prepare(job: Job, node: NodeJob) -> None:
    """Plan the operations if the machine can have a virtual address; called with pyinfra's host in context."""
    instances = [create_instance(virtual, node) for virtual in job.virtual_addresses if node.name in virtual.members]
    if not instances:
        return
    install_packages("install keepalived", ["keepalived"])
    check = render(f"check-{node.role}.j2", listener=TUNNEL_LISTENER, check_path=CHECK_PATH)
    write_file("write the check of the virtual address", CHECK, check, mode="755")
    if filled_check := FILLED_CHECK if node.role is Role.TUNNEL else "":
        check = render("check-filled.j2", emptied=EMPTIED)
        write_file("write the check for an empty page cache", filled_check, check, mode="755")
    write_file("write the step after a split", GIVE_WAY, render("give-way.j2"), mode="755")
    if release_ids := RELEASE_IDS if node.role is Role.NDB_SQL else "":
        write_file("write the step after a failover", release_ids, render("release-ids.j2", served=SERVED), mode="755")
    # Visitors wait while the address of a page cache moves, and lose little by it.
    interval_s, failures = (1, 2) if node.role is Role.TUNNEL else (2, 3)
    text = render(
        "keepalived.conf.j2",
        name=node.name,
        check=CHECK,
        give_way=GIVE_WAY,
        release_ids=release_ids,
        filled_check=filled_check,
        instances=instances,
        interval_s=interval_s,
        failures=failures,
    )
    config = write_file("write keepalived's configuration", CONFIG, text)
    systemd.service(name="start keepalived at boot", service="keepalived", running=True, enabled=True)
    interrupted = host.get_fact(facts.StartedBefore, unit="keepalived", path=CONFIG, reread=REREAD)
    # After a reload the machine keeps the address, which a restart would move.
    # On a tunnel machine, it does not run before MetalLB can give up the address.
    reload = f"systemctl try-reload-or-restart keepalived && touch {REREAD}"
    server.shell(name="reload keepalived", commands=[reload], **run_after(config, interrupted=interrupted))


def create_instance(virtual: VirtualAddressJob, node: NodeJob) -> dict[str, object]:
    """The values of a `vrrp_instance` in keepalived's configuration."""
    own = virtual.members[node.name]
    peers = [*(address for name, address in virtual.members.items() if name != node.name), *virtual.leaving]
    if not peers and node.role is Role.TUNNEL:
        peers = [own]  # without a peer, it would use multicast, and could disturb the VRRP of routers
    return {
        "address": virtual.address,
        # VRRP's virtual router id. By this number, a reload recognises an instance and leaves its address where it is.
        "number": int(IPv4Interface(virtual.address).ip) % 255 + 1,
        "interface": host.get_fact(facts.InterfaceWith, address=own),
        "own": own,
        "peers": peers,
    }
