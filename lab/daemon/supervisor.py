"""The lab's daemon: creates the isolated network, runs servers and guests, and cleans up when it stops."""

import hashlib
import json
import logging
import logging.handlers
import os
import signal
import socket
import sys
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, cast

import structlog
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from common.atomic_file import write_bytes
from common.poll import DeadlineExceeded, poll
from lab import backups, edge, smtp, wordpress_org
from lab.api import redfish
from lab.api.app import create_app
from lab.api.auth import Auth
from lab.api.endpoints import Endpoints
from lab.daemon import certificates, control, credentials, names, namespace, network, resources, sysctl
from lab.daemon.cgroup import Cgroup, Membership
from lab.daemon.child import Child
from lab.daemon.lock import Lock
from lab.daemon.wiring import NetworkWiring
from lab.edge import imap
from lab.guests.driver import GuestDriver
from lab.mirror import choice, store
from lab.mirror.recipes.images import registry_config
from lab.nas import Nas
from lab.paths import Paths
from lab.pve import by_hand, role
from lab.pve.cluster import Cluster
from lab.pve.driver import Driver, DriverError
from lab.pve.hosts import SINGLE_ADDRESS, create_hosts
from lab.pve.hypervisor import EmulatedHypervisor

ADMINISTRATOR = "root@pam!haproof"  # used by the lab's own commands and by mutation tests
API_PORT, MIRROR_PORT, REGISTRY_PORT = 8006, 80, 5000
GUEST_SHUTDOWN_TIMEOUT_S = 15.0
# The proxy in the visitors' network, from which only the edge can be reached.
TINYPROXY_CONFIG = f"""\
Listen {edge.VISITORS_ADDRESS}
Port {edge.VISITORS_PORT}
Timeout 120
MaxClients 100
LogLevel Warning
DisableViaHeader Yes
"""
LOG_BYTES = 4 * 2**20


def open_log(paths: Paths) -> None:
    """Log to state/lab.log, one JSON object a line; two older files are kept."""
    file = paths.state / "lab.log"
    handler = logging.handlers.RotatingFileHandler(file, maxBytes=LOG_BYTES, backupCount=2)
    shared: list[structlog.typing.Processor] = [
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[*shared, structlog.stdlib.add_logger_name],
            processors=[
                structlog.stdlib.ProcessorFormatter.remove_processors_meta,
                structlog.processors.format_exc_info,
                structlog.processors.JSONRenderer(),
            ],
        )
    )
    logging.basicConfig(handlers=[handler], level=logging.INFO, force=True)
    logging.getLogger("httpx").setLevel(logging.WARNING)
    structlog.configure(
        processors=[*shared, structlog.stdlib.ProcessorFormatter.wrap_for_formatter],
        logger_factory=structlog.stdlib.LoggerFactory(),
        cache_logger_on_first_use=True,
    )


def ensure_ssh_key(path: Path) -> None:
    """Create the SSH key pair for the lab's guests, if there is none."""
    if path.exists():
        return
    key = Ed25519PrivateKey.generate()
    public = key.public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption()
    )
    path.with_suffix(".pub").write_bytes(public + b" haproof-lab\n")
    write_bytes(path, private, mode=0o600)


def write_key_digests(packages: Path, path: Path) -> None:
    """Write to `path` the SHA-256 of each public key that signs the mirror's packages, one a line.

    The environment file refers to that file. A build needs it to verify the keys that it downloads, because the mirror
    generates its key and is served over plain HTTP.
    """
    keys = {key.read_bytes() for top in packages.iterdir() for key in top.resolve().rglob("Release.key")}
    path.write_text("".join(f"{hashlib.sha256(key).hexdigest()}\n" for key in sorted(keys)))


def _listen(port: int, address: str = SINGLE_ADDRESS) -> socket.socket:
    return socket.create_server((address, port), backlog=128)


def _describe_server(
    name: str, module: str, arguments: Sequence[object], sockets: Sequence[socket.socket], realtime: bool = False
) -> Child:
    """A module of the lab that inherits `sockets`; their descriptors follow its arguments."""
    descriptors = [listening.fileno() for listening in sockets]
    argv = [sys.executable, "-m", module, *map(str, [*arguments, *descriptors])]
    return Child(name, argv, descriptors, realtime=realtime)


class Supervisor:
    """One run of the daemon, from taking the lock to the clean-up.

    `folder` is the checkout, `content` the directory that `lab.mirror.content.build` made.
    """

    def __init__(self, paths: Paths, folder: Path, content: Path) -> None:
        self._paths = paths
        self._folder = folder
        self._content = content
        self._cgroup = Cgroup(paths.run.name)
        self._stop = threading.Event()
        self._log: Any = structlog.get_logger()

    def run(self) -> None:
        """Run until SIGTERM or SIGINT. Raises LabBusyError, and OSError when the host does not permit something."""
        paths = self._paths
        lock = Lock(paths, self._folder)
        paths.state.mkdir(parents=True, exist_ok=True)
        paths.state.chmod(0o700)  # disks contain keys and tokens, whatever the mode of their files
        open_log(paths)
        removed = resources.remove_leftovers(paths, keep_lock=True)
        lock.announce()
        if removed.processes:
            self._log.info("removed the leftovers of a dead lab", what=str(removed), was=str(lock.previous))
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: self._stop.set())
        with ExitStack() as cleanup:
            cleanup.callback(lock.release)
            host_network = os.open("/proc/self/ns/net", os.O_RDONLY)
            host_cgroups = Membership.of(os.getpid())
            cleanup.callback(self._leave, host_network, host_cgroups)
            sysctl.apply(paths.run / "sysctl.json")  # records the old values; `_leave` restores them
            self._cgroup.child("daemon").join(os.getpid())
            scratch = paths.run / "scratch"
            scratch.mkdir()
            namespace.enter_new_namespaces(scratch)
            network.build()
            visitors_network = network.create_visitors_namespace()
            cleanup.callback(os.close, visitors_network)
            self._run_servers(host_network, visitors_network)
        self._log.info("down")

    def _leave(self, host_network: int, host_cgroups: Membership) -> None:
        """Move this process back to the host's network and cgroups, then remove everything else."""
        namespace.join_network(host_network)
        host_cgroups.restore(os.getpid())
        resources.remove_leftovers(self._paths, keep_lock=True)

    def _run_servers(self, host_network: int, visitors_network: int) -> None:
        """Start the lab's servers, then run the API until the daemon stops.

        The arguments are open descriptors of network namespaces.
        """
        paths = self._paths
        lxcfs = paths.run / "lxcfs"
        lxcfs.mkdir()
        namespace.mask_init_personality(paths.run / "personality")
        ensure_ssh_key(paths.state / "id_ed25519")
        credentials.ensure_secrets(paths.state)
        write_key_digests(self._content / "packages", paths.state / "package-keys.sha256")
        registry = paths.run / "registry.json"
        config = registry_config(self._content / "registry", f"{SINGLE_ADDRESS}:{REGISTRY_PORT}", read_only=True)
        registry.write_text(json.dumps(config))  # the registry reads YAML, which includes JSON
        with (
            _listen(MIRROR_PORT) as mirror_socket,
            _listen(backups.PORT, "0.0.0.0") as backups_socket,  # in the lab's Internet, and on the host itself
            _listen(wordpress_org.PORT, wordpress_org.ADDRESS) as releases_socket,
            _listen(smtp.PORT, edge.ADDRESS) as smtp_socket,
            ExitStack() as cleanup,
        ):
            edge_sockets = [
                cleanup.enter_context(_listen(edge.PUBLIC_PORT, edge.ADDRESS)),
                cleanup.enter_context(_listen(edge.API_PORT, edge.ADDRESS)),
                cleanup.enter_context(_listen(edge.TUNNEL_PORT, "0.0.0.0")),
            ]
            proxy = paths.run / "visitors.conf"
            proxy.write_text(TINYPROXY_CONFIG)
            mail = self._prepare_mail()
            edge_arguments = ["serve", "--state", paths.state, "--maildir", mail.maildir, "--fds"]
            wordpress = store.builds(paths).folder / store.key(choice.find_wordpress(paths)) / "root/usr/src/wordpress"
            in_host_network = ["nsenter", f"--net=/proc/self/fd/{host_network}", "--"]
            arguments = ["--fd", str(mirror_socket.fileno()), "--content", str(self._content)]
            # `realtime` is for those that emulate remote computers: see `Child`.
            children = [
                Child(
                    "lxcfs",
                    ["lxcfs", "-f", "-p", str(paths.run / "lxcfs.pid"), str(lxcfs)],
                    # A dead lxcfs leaves a mount that blocks the next one.
                    prepare=partial(namespace.unmount_all, lxcfs),
                ),
                # The mirror downloads through the host's network and serves in the lab's.
                Child(
                    "mirror",
                    [*in_host_network, sys.executable, "-m", "lab.mirror", "serve", *arguments],
                    descriptors=(host_network, mirror_socket.fileno()),
                ),
                Child(
                    "visitors",
                    ["nsenter", f"--net=/proc/self/fd/{visitors_network}", "--", "tinyproxy", "-d", "-c", str(proxy)],
                    descriptors=(visitors_network,),
                    realtime=True,
                ),
                _describe_server("backups", "lab.backups", [paths.state / "backups"], [backups_socket], realtime=True),
                *(Child(name, argv) for name, argv in names.prepare(paths.run, paths.state).items()),
                _describe_server("wordpress.org", "lab.wordpress_org", [wordpress], [releases_socket]),
                Child("mail", mail.argv),
                _describe_server("smtp", "lab.smtp", [paths.state, mail.maildir], [smtp_socket]),
                Child("registry", ["docker-registry", "serve", str(registry)]),
                _describe_server("edge", "lab.edge", edge_arguments, edge_sockets, realtime=True),
            ]
            for child in children:
                child.start()
                cleanup.callback(child.stop)
            poll("lxcfs", (lxcfs / "proc/meminfo").exists, timeout_s=10, interval_s=0.05)
            driver = GuestDriver(paths, lxcfs, paths.state / "edge" / certificates.CA_NAME)
            nas = Nas(paths)
            cleanup.callback(nas.switch, on=False)  # after its clients, which would wait for it
            try:
                nas.switch(on=True)
            except (OSError, DeadlineExceeded) as error:  # the cache may have lost its system; `provide` repairs that
                self._log.error("the NAS did not start", cause=str(error))
            cleanup.callback(self._end_guests, driver)
            self._run_api(driver, nas)

    def _prepare_mail(self) -> imap.ImapServer:
        """Configure the IMAP server, with the edge's certificate; this creates the edge's CA if there is none."""
        state, mail = self._paths.state, imap.ImapServer(self._paths.run / "mail")
        certificate, key, _ = certificates.ensure_certificate(state / "edge", sorted({edge.ADDRESS, *edge.HOSTS}))
        self._paths.run.chmod(0o755)  # whatever the umask is: Dovecot does not read e-mails as root
        mail.prepare(edge.ADDRESS, imap.PORT, (state / "imap-password").read_text().strip(), certificate, key)
        return mail

    def _run_api(self, driver: GuestDriver, nas: Nas) -> None:
        """Serve the API and start the guests with `onboot`; returns when the daemon must stop."""
        hypervisor = EmulatedHypervisor(self._paths, cast(Driver, driver))
        cluster = Cluster(hypervisor)
        endpoints = self._create_endpoints(cluster)
        cluster.wiring = NetworkWiring(cluster.hosts, endpoints)
        try:
            cluster.wiring.rewire(lambda: None)
            outcome = cluster.autostart()
            with control.serve(self._paths, by_hand.list_operations(cluster, nas)):
                # Not earlier: a run that waits for this file could start the same machines as autostart.
                (self._paths.run / "ready").touch()
                self._log.info("up", folder=str(self._folder), autostarted=outcome)
                while not self._stop.wait(1.0):
                    cluster.tick()
                    if not endpoints.is_alive():
                        raise RuntimeError("an API server stopped unexpectedly; the cause is above in this log")
        finally:
            self._log.info("stopping")
            hypervisor.close()
            endpoints.close()

    def _create_endpoints(self, cluster: Cluster) -> Endpoints:
        """The servers of the API and the BMCs, with one certificate for all addresses that they can have."""
        state = self._paths.state
        addresses = [address for host in create_hosts() for address in (host.address, host.bmc_address)]
        certificate, key, _ = certificates.ensure_certificate(state, [SINGLE_ADDRESS, *addresses], as_pve=True)
        secret = certificates.ensure_token(state)
        # ADMINISTRATOR has no entry in `privileges`: it has all of them.
        auth = Auth(
            {ADMINISTRATOR: secret, role.TOKEN: secret},
            privileges={role.TOKEN: role.GRANTED},
            cluster_privileges={role.TOKEN: role.GRANTED_IN_CLUSTER},
        )
        return Endpoints(
            cluster.hosts,
            create_app(cluster, auth),
            redfish.create_app(cluster, (state / "bmc-password").read_text().strip(), with_quirks=True),
            (certificate, key),
            single_address=SINGLE_ADDRESS,
            api_port=API_PORT,
            bmc_port=redfish.PORT,
            with_quirks=True,
        )

    def _end_guests(self, driver: GuestDriver) -> None:
        """Shut all guests down in parallel; sync and stop those that exceed GUEST_SHUTDOWN_TIMEOUT_S."""

        def end(vmid: int) -> None:
            try:
                driver.shutdown(vmid, GUEST_SHUTDOWN_TIMEOUT_S)
            except DriverError as error:
                self._log.info("stopping it at once", guest=vmid, cause=str(error))
                driver.stop_without_loss(vmid)

        guests = driver.running()
        with ThreadPoolExecutor(max_workers=max(1, len(guests))) as pool:
            list(pool.map(end, guests))
