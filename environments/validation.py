"""Checks across several values of an environment file: overlapping networks, duplicate ids, missing roles."""

import re
import ssl
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Any, TypeVar

from pydantic import BaseModel, ValidationError

from common.redaction import SECRET_LENGTH_MIN
from environments.model import Chaos, Edge, Environment, Hypervisor, Machine, MachineBackups, Network
from environments.roles import ROLES, Role
from environments.secret import SecretMissing, SecretRef
from environments.sections.cluster import Kubernetes, MetalLb
from environments.sections.storage import Ndb
from environments.sections.wordpress import WordPress
from environments.target import Target

# The build writes these into [ndbd default]. The management server rejects a file that has a key twice.
BUILD_PARAMETERS = frozenset(
    {
        "AutomaticThreadConfig",
        "DataDir",
        "DataMemory",
        "HeartbeatIntervalDbDb",
        "MaxNoOfExecutionThreads",
        "NoOfReplicas",
        "SchedulerSpinTimer",
        "ServerPort",
    }
)
THIS_NETWORK = IPv4Network("0.0.0.0/8")  # RFC 1122: never a destination
Model = TypeVar("Model", bound=BaseModel)


@dataclass(frozen=True)
class InvalidSetting:
    """One error in an environment file: its key, and what is wrong or was expected there; `lines` may correct it."""

    key: str
    message: str
    lines: tuple[str, ...] = ()


def check_consistency(raw: dict[str, Any]) -> list[InvalidSetting]:
    """Errors across several values, checked over the parts of the file that are valid on their own."""
    tables = value if isinstance(value := raw.get("networks"), dict) else {}
    networks = {name: net for name, value in tables.items() if (net := _parsed(Network, value))}
    rows = raw.get("machines")
    rows = rows if isinstance(rows, list) else []
    machines = [(index, machine) for index, value in enumerate(rows) if (machine := _parsed(Machine, value))]
    hypervisor = _parsed(Hypervisor, raw.get("hypervisor"))
    kubernetes = _parsed(Kubernetes, raw.get("kubernetes"))
    metallb = _parsed(MetalLb, raw.get("metallb"))
    ndb = _parsed(Ndb, raw.get("ndb"))
    wordpress, edge = _parsed(WordPress, raw.get("wordpress")), _parsed(Edge, raw.get("edge"))
    backups = _parsed(MachineBackups, raw.get("machine_backups"))
    errors = list(check_networks(networks, kubernetes))
    # An invalid network may be the one that an address belongs to.
    if networks and len(networks) == len(tables):
        errors += check_addresses(networks, machines)
        errors += check_virtual_addresses(networks, machines, kubernetes, ndb, metallb)
        if metallb:
            errors += check_address_pool(metallb, networks, machines)
    errors += check_machines(machines, hypervisor.template.vmid if hypervisor else None)
    valid_machines = [machine for _, machine in machines]
    # An invalid machine may have the role or the name that would seem to be missing.
    all_valid = bool(machines) and len(machines) == len(rows)
    errors += check_references(machines, kubernetes if all_valid else None, metallb, wordpress)
    if all_valid:
        errors += check_roles(valid_machines, public="edge" in raw)
        if ndb:
            errors += check_replicas(ndb, valid_machines)
            errors += check_sql_nodes(ndb, valid_machines)
    if edge:
        errors += check_edge(edge)
    if hypervisor:
        errors += check_hosts(hypervisor, machines, _parsed(Chaos, raw.get("chaos")))
    if backups and hypervisor:
        errors += check_machine_backups(backups, hypervisor)
    return errors


def _parsed(model: type[Model], value: Any) -> Model | None:
    try:
        return model.model_validate(value)
    except ValidationError:
        return None


def explain_no_host(address: IPv4Address, networks: Mapping[str, Network]) -> str:
    """Why machines in these networks can reach no other host at an address; empty if they can."""
    if cidr := next((network.cidr for network in networks.values() if address in network.cidr), None):
        is_host = cidr.num_addresses <= 2 or address not in (cidr.network_address, cidr.broadcast_address)
        return "" if is_host else f"{address} is not a host address of {cidr}"
    if address.is_loopback:
        return f"{address} leads each machine to itself"
    is_host = not (address.is_multicast or address.is_reserved or address in THIS_NETWORK)
    return "" if is_host else f"{address} is not the address of a host"


def check_host_addresses(environment: Environment) -> Iterator[InvalidSetting]:
    """Addresses that no machine can reach."""
    cache = environment.page_cache
    addresses = [
        ("nfs.server", environment.nfs.server, "the address of the NAS"),
        ("wordpress.vip", environment.wordpress.vip, "another one of metallb.range"),
        ("page_cache.origin", cache.origin if cache else None, "another one of metallb.range"),
    ]
    for name, network in environment.networks.items():
        addresses.append((f"networks.{name}.gateway", network.gateway, "the address of the router"))
        addresses += [
            (f"networks.{name}.nameservers", one, "the address of a DNS server") for one in network.nameservers
        ]
    for key, address, expected in addresses:
        if address and (why := explain_no_host(address, environment.networks)):
            yield InvalidSetting(key, f"{why}; expected {expected}")


def check_addresses(
    networks: Mapping[str, Network], machines: Sequence[tuple[int, Machine]]
) -> Iterator[InvalidSetting]:
    """Addresses outside their network, used twice, or equal to a gateway; `machines` have their index in the file."""
    holders: dict[IPv4Address, str] = {
        network.gateway: f"the gateway of {name}" for name, network in networks.items() if network.gateway
    }
    for index, machine in machines:
        for name, address in machine.addresses.items():
            key = f"machines[{index}].addresses.{name}"
            network = networks.get(name)
            if network is None:
                yield InvalidSetting(key, f"expected one of the networks {', '.join(sorted(networks))}")
            elif address not in network.cidr:
                yield InvalidSetting(
                    key, f"{address} of {machine.name} is outside {network.cidr}; expected one inside it"
                )
            elif address in (network.cidr.network_address, network.cidr.broadcast_address):
                yield InvalidSetting(key, f"{address} of {machine.name} is not a host address of {network.cidr}")
            if address in holders:
                yield InvalidSetting(
                    key, f"{address} of {machine.name} is taken by {holders[address]}; expected a free address"
                )
            holders[address] = machine.name


def check_networks(networks: Mapping[str, Network], kubernetes: Kubernetes | None) -> Iterator[InvalidSetting]:
    """Networks that overlap each other or the cluster's own subnets, and gateways outside their network."""
    spans: list[tuple[str, IPv4Network]] = [(f"networks.{name}.cidr", net.cidr) for name, net in networks.items()]
    if kubernetes:
        spans += [
            ("kubernetes.pod_subnet", kubernetes.pod_subnet),
            ("kubernetes.service_subnet", kubernetes.service_subnet),
        ]
    for index, (key, span) in enumerate(spans):
        for other_key, other in spans[:index]:
            if span.overlaps(other):
                yield InvalidSetting(key, f"{span} overlaps {other} of {other_key}; expected disjoint networks")
    for name, network in networks.items():
        if network.gateway and network.gateway not in network.cidr:
            yield InvalidSetting(f"networks.{name}.gateway", f"{network.gateway} is outside {network.cidr}")


def check_machines(machines: Sequence[tuple[int, Machine]], template_vmid: int | None) -> Iterator[InvalidSetting]:
    """Duplicate names and VM ids; the template's id counts as one of them."""
    names: dict[str, int] = {}
    ids: dict[int, str] = {} if template_vmid is None else {template_vmid: "the template"}
    for index, machine in machines:
        if machine.name in names:
            yield InvalidSetting(f"machines[{index}].name", f"{machine.name} is also machines[{names[machine.name]}]")
        if machine.vmid in ids:
            yield InvalidSetting(
                f"machines[{index}].vmid", f"{machine.vmid} is also {ids[machine.vmid]}; expected a free VM id"
            )
        names[machine.name] = index
        ids[machine.vmid] = machine.name


def check_address_pool(
    metallb: MetalLb, networks: Mapping[str, Network], machines: Sequence[tuple[int, Machine]]
) -> Iterator[InvalidSetting]:
    """A MetalLB range outside every network, or one that contains the address of a machine or a gateway."""
    if not any(metallb.range.first in net.cidr and metallb.range.last in net.cidr for net in networks.values()):
        yield InvalidSetting("metallb.range", f"{metallb.range} lies in no network; expected a range inside one")
    for name, network in networks.items():
        if network.gateway and network.gateway in metallb.range:
            yield InvalidSetting(
                "metallb.range", f"{metallb.range} collides with the gateway {network.gateway} of {name}"
            )
    for _, machine in machines:
        for address in machine.addresses.values():
            if address in metallb.range:
                yield InvalidSetting("metallb.range", f"{metallb.range} collides with {address} of {machine.name}")


def check_references(
    machines: Sequence[tuple[int, Machine]],
    kubernetes: Kubernetes | None,
    metallb: MetalLb | None,
    wordpress: WordPress | None,
) -> Iterator[InvalidSetting]:
    """Names and addresses that refer to something that the file does not have."""
    control_planes = [machine.name for _, machine in machines if machine.role is Role.CONTROL_PLANE]
    if kubernetes and not kubernetes.virtual_address and kubernetes.control_plane_endpoint not in control_planes:
        yield InvalidSetting(
            "kubernetes.control_plane_endpoint",
            f"{kubernetes.control_plane_endpoint} is not a control-plane node; "
            f"expected one of {', '.join(control_planes)}, or a free address",
        )
    if wordpress and metallb and wordpress.vip not in metallb.range:
        yield InvalidSetting("wordpress.vip", f"{wordpress.vip} is outside the pool {metallb.range}")
    vip_clients = wordpress.vip_clients if wordpress else ()
    for machine in [machine for _, machine in machines if vip_clients and machine.role is Role.TUNNEL]:
        if not any(address in clients for address in machine.addresses.values() for clients in vip_clients):
            message = f"does not contain {machine.name}; expected the tunnel machine too, since public visitors use it"
            yield InvalidSetting("wordpress.vip_clients", message)


def check_roles(machines: Iterable[Machine], *, public: bool) -> Iterator[InvalidSetting]:
    """Roles without a machine, and second machines that would not be used. Only a `public` site needs a tunnel."""
    count = Counter(machine.role for machine in machines)
    for role in Role:
        if not count[role] and (ROLES[role].required or (public and role is Role.TUNNEL)):
            yield InvalidSetting("machines", f"no machine has the role {role}; expected at least one")
        elif count[role] > 1 and ROLES[role].single:
            yield InvalidSetting(
                "machines", f"{count[role]} machines have the role {role}; expected one: others are not used"
            )


def check_virtual_addresses(
    networks: Mapping[str, Network],
    machines: Sequence[tuple[int, Machine]],
    kubernetes: Kubernetes | None,
    ndb: Ndb | None,
    metallb: MetalLb | None,
) -> Iterator[InvalidSetting]:
    """Virtual addresses that are not free, or that a machine of their role cannot have."""
    taken = {address: machine.name for _, machine in machines for address in machine.addresses.values()}
    taken |= {network.gateway: f"the gateway of {name}" for name, network in networks.items() if network.gateway}
    for key, role, address in (
        ("kubernetes.control_plane_endpoint", Role.CONTROL_PLANE, kubernetes and kubernetes.virtual_address),
        ("ndb.sql_address", Role.NDB_SQL, ndb and ndb.sql_address),
    ):
        if not address:
            continue
        name, network = next(((name, net) for name, net in networks.items() if address in net.cidr), ("", None))
        if network is None or address in (network.cidr.network_address, network.cidr.broadcast_address):
            yield InvalidSetting(key, f"{address} is not a host address of any network; expected one")
        elif address in taken:
            yield InvalidSetting(key, f"{address} is taken by {taken[address]}; expected a free address")
        elif metallb and address in metallb.range:
            yield InvalidSetting(key, f"{address} is in metallb.range {metallb.range}; expected an address outside it")
        for machine in (machine for _, machine in machines if network and machine.role is role):
            if name not in machine.addresses:
                yield InvalidSetting(
                    key, f"{machine.name} cannot have {address}: expected an address of it in the network {name}"
                )
        taken[address] = key


def check_sql_nodes(ndb: Ndb, machines: Iterable[Machine]) -> Iterator[InvalidSetting]:
    """Several SQL nodes without a common address, or with tables that only one of them has."""
    nodes = [machine.name for machine in machines if machine.role is Role.NDB_SQL]
    if len(nodes) < 2:
        return
    if not ndb.sql_address:
        message = f"is missing; expected a free address, at which the site reaches one of {', '.join(nodes)}"
        yield InvalidSetting("ndb.sql_address", message)
    if ndb.default_storage_engine != "ndbcluster":
        message = f"{ndb.default_storage_engine} stores each table on one of {', '.join(nodes)}; expected ndbcluster"
        yield InvalidSetting("ndb.default_storage_engine", message)


def check_replicas(ndb: Ndb, machines: Iterable[Machine]) -> Iterator[InvalidSetting]:
    """A number of data nodes that is no multiple of `replicas`, and parameters that the build sets itself."""
    count = sum(machine.role is Role.NDB_DATA for machine in machines)
    if count % ndb.replicas:
        yield InvalidSetting(
            "ndb.replicas", f"{ndb.replicas} does not divide the {count} machines with the role ndb-data"
        )
    for name in sorted(BUILD_PARAMETERS & ndb.parameters.keys()):
        yield InvalidSetting(
            "ndb.parameters", f"{name} is set by the build itself; remove it, or use its own key under [ndb]"
        )


def matches_host(clients: str, address: IPv4Address) -> bool:
    """Whether `clients`, the host part of a MySQL account, includes `address`. It is a network or has wildcards.

    See “Specifying Account Names” in the MySQL manual. Raises ValueError for an invalid network.
    """
    if "/" in clients:
        return address in IPv4Network(clients)
    wild = {"%": ".*", "_": "."}
    return re.fullmatch("".join(wild.get(letter) or re.escape(letter) for letter in clients), str(address)) is not None


def check_database_clients(environment: Environment) -> Iterator[InvalidSetting]:
    """Machines that log in to the site's database from an address that is not in `database_clients`.

    A replica can run on any worker, the file server makes backups, and each SQL node tests the site's password at its
    own address. The environment must have no other errors.
    """
    clients, worker = environment.wordpress.database_clients, environment.with_role(Role.WORKER)[0]
    site_network = next(name for name, net in environment.networks.items() if environment.sql_address in net.cidr)
    for machine in environment.with_role(Role.WORKER, Role.NDB_SQL, *([Role.NFS] if environment.backup else [])):
        address = machine.addresses.get(site_network, environment.address(machine))
        if machine.role is Role.NDB_SQL:
            address = environment.address_from(worker, machine)
        if not matches_host(clients, address):
            message = f"{clients} does not include {machine.name}, which uses the database from {address}"
            yield InvalidSetting("wordpress.database_clients", f"{message}; expected a pattern that includes it")


def check_database_network(environment: Environment) -> Iterator[InvalidSetting]:
    """A `sql_address` in a network that a worker is not in. The environment must have no other errors."""
    address = environment.ndb.sql_address
    for name in (name for name, network in environment.networks.items() if address and address in network.cidr):
        if workers := [worker.name for worker in environment.with_role(Role.WORKER) if name not in worker.addresses]:
            message = f"{address} is in the network {name}, and {workers[0]} is not"
            yield InvalidSetting("ndb.sql_address", f"{message}; expected an address in a network of all workers")


def check_page_cache(environment: Environment) -> Iterator[InvalidSetting]:
    """A page cache without an address of its own for MetalLB, or without machines that can have the VIP.

    The environment must have no other errors.
    """
    cache, vip, pool = environment.page_cache, environment.wordpress.vip, environment.metallb.range
    if cache is None:
        return
    if cache.origin == vip or cache.origin not in pool:
        message = f"expected an address in metallb.range {pool} other than wordpress.vip (found {cache.origin})"
        yield InvalidSetting("page_cache.origin", message)
    if not environment.cache_machines:
        yield InvalidSetting("page_cache", "runs on tunnel machines; expected a machine with the role tunnel")
    network = next(name for name, network in environment.networks.items() if vip in network.cidr)
    for machine in environment.cache_machines:
        if network not in machine.addresses:
            message = f"{machine.name} cannot have {vip}: expected an address of it in the network {network}"
            yield InvalidSetting("page_cache", message)
        if 2 * cache.memory_mib > machine.memory_mib:
            message = f"expected at most {machine.memory_mib // 2}, half of the memory of {machine.name}"
            yield InvalidSetting("page_cache.memory_mib", message)


def check_nas(environment: Environment) -> Iterator[InvalidSetting]:
    """A NAS at an address of the target, or without backups on another device.

    The environment must have no other errors.
    """
    server, backup = environment.nfs.server, environment.backup
    if server is None:
        return
    taken = {address: machine.name for machine in environment.machines for address in machine.addresses.values()}
    taken |= dict.fromkeys(environment.virtual_addresses.values(), "a virtual address")
    if server in taken or server in environment.metallb.range:
        message = f"{server} is taken by {taken.get(server, 'metallb.range')}; expected the address of the NAS"
        yield InvalidSetting("nfs.server", message)
    if backup is None:
        message = "is missing; expected it with nfs.server, because backups of machines lack the files on the NAS"
        yield InvalidSetting("backup", message)
    elif str(server) in re.split(r"[^\w.-]", backup.repository):
        message = f"is on the NAS {server}; expected another device, which is not lost with the site's files"
        yield InvalidSetting("backup.repository", message)


def check_machine_backups(backups: MachineBackups, hypervisor: Hypervisor) -> Iterator[InvalidSetting]:
    """Backups on the storage that also has the machines' disks."""
    if backups.storage in (hypervisor.storage, hypervisor.shared_storage):
        message = f"{backups.storage} has the machines' disks; expected another storage, which is not lost with them"
        yield InvalidSetting("machine_backups.storage", message)


def check_hosts(
    hypervisor: Hypervisor, machines: Sequence[tuple[int, Machine]], chaos: Chaos | None
) -> Iterator[InvalidSetting]:
    """Names of hosts that the file does not declare, hosts with one address, and shared storage for one host."""
    if hypervisor.hosts and hypervisor.node not in hypervisor.hosts:
        known = ", ".join(sorted(hypervisor.hosts))
        yield InvalidSetting(
            "hypervisor.node", f"{hypervisor.node} is not in hypervisor.hosts; expected one of {known}"
        )
    if len(hypervisor.hosts) == 1:
        yield InvalidSetting("hypervisor.hosts", "has one host; expected several, or remove it and keep `node`")
    if hypervisor.shared_storage and not hypervisor.hosts:
        yield InvalidSetting("hypervisor.shared_storage", "is for several hosts; expected hypervisor.hosts beside it")
    named = {f"machines[{index}].host": machine.host for index, machine in machines if machine.host is not None}
    named |= {f"chaos.shared_hosts[{index}]": name for index, name in enumerate(chaos.shared_hosts if chaos else ())}
    for key, name in named.items():
        if name not in hypervisor.host_names:
            yield InvalidSetting(key, f"no host is called {name}; expected one of {', '.join(hypervisor.host_names)}")
    owners: dict[str, str] = {}
    for name, host in sorted(hypervisor.hosts.items()):
        # With a copied address, a drill would cut the power of another host than it has checked.
        for key, url in (("api_url", host.api_url), ("bmc.url", host.bmc and host.bmc.url)):
            if url and owners.setdefault(str(url), name) != name:
                message = f"is also that of {owners[str(url)]}; expected this host's own address"
                yield InvalidSetting(f"hypervisor.hosts.{name}.{key}", message)


def check_edge(edge: Edge) -> Iterator[InvalidSetting]:
    """An [edge] without administrators, whose policy Access rejects, and an `unauthorised_email` that is authorised."""
    other = (edge.unauthorised_email or "").lower()
    if other in map(str.lower, edge.admin_emails) or other.rpartition("@")[2] in edge.admin_domains:
        yield InvalidSetting(
            "edge.unauthorised_email",
            f"{other} is authorised; expected an address outside edge.admin_emails and edge.admin_domains",
        )
    if not edge.admin_emails and not edge.admin_domains:
        yield InvalidSetting(
            "edge.admin_emails",
            "is empty, and so is edge.admin_domains; expected e-mail addresses or domains of administrators",
        )


def secret_references(value: Any, key: str = "") -> Iterator[tuple[str, SecretRef]]:
    """Every secret reference below `value`, with its key."""
    if isinstance(value, SecretRef):
        yield key, value
    elif isinstance(value, BaseModel | dict):
        for name, inner in dict(value).items():
            yield from secret_references(inner, f"{key}.{name}" if key else name)


def check_secrets(environment: Target) -> Iterator[InvalidSetting]:
    """Secrets that cannot be read now, or are too short. `backup.variables` may also have short names and regions.

    Only nights need the secrets of [nightly], and report them: other commands work without.
    """
    for where, secret in secret_references(environment):
        if where.startswith("nightly."):
            continue
        try:
            if len(secret.reveal()) < SECRET_LENGTH_MIN and not where.startswith("backup.variables."):
                yield InvalidSetting(
                    where,
                    f"{secret} is too short to be redacted from logs; expected at least {SECRET_LENGTH_MIN} characters",
                )
        except SecretMissing as missing:
            create = f"; for a new target, create a key: ssh-keygen -t ed25519 -N '' -f {secret.path}"
            lacks_key = where == "ssh.private_key" and isinstance(missing.__cause__, FileNotFoundError)
            yield InvalidSetting(where, f"{missing}{create if lacks_key else ''}")


def check_files(environment: Environment) -> Iterator[InvalidSetting]:
    """Secrets, an SSH key and certificate files that cannot be used now."""
    # Slow to import, and only commands with a target need keys.
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415
    from cryptography.hazmat.primitives.serialization import load_ssh_private_key  # noqa: PLC0415

    yield from check_secrets(environment)
    backup_key = environment.backup.private_key if environment.backup else None
    edge, hosts = environment.edge, environment.hypervisor.hosts
    for key, private_key in (
        ("ssh.private_key", environment.ssh.private_key),
        ("backup.private_key", backup_key),
        ("edge.outside.private_key", edge.outside.private_key if edge and edge.outside else None),
    ):
        path = private_key.path if private_key else None
        try:
            if path and path.is_file():
                load_ssh_private_key(path.read_bytes(), password=None)
        except OSError:
            pass  # reported with the secrets
        except (TypeError, ValueError, UnsupportedAlgorithm):
            message = f"{path} cannot be used; expected a private key in OpenSSH's own format, without a passphrase"
            yield InvalidSetting(key, f"{message} (ssh-keygen -p converts it)")
    yield from check_certificates(
        ("hypervisor.ca", environment.hypervisor.ca),
        *((f"hypervisor.hosts.{name}.bmc.ca", host.bmc.ca) for name, host in hosts.items() if host.bmc),
        ("edge.ca", edge.ca if edge else None),
        ("mail.ca", environment.mail.ca if environment.mail else None),
        ("edge.imap.ca", edge.imap.ca if edge and edge.imap else None),
    )


def check_certificates(*files: tuple[str, str | None]) -> Iterator[InvalidSetting]:
    """Files of certificates that cannot be used now; each file comes after its key."""
    for key, file in files:
        try:
            if file:
                ssl.create_default_context(cafile=file)
        except (OSError, ValueError) as error:
            cause = getattr(error, "strerror", error)
            yield InvalidSetting(key, f"{file} cannot be used ({cause}); expected a PEM file of certificates")
