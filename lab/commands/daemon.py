"""How commands reach the lab's daemon and its API, and how they fail."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NoReturn

import typer

from lab.daemon import control, namespace
from lab.daemon.lock import DaemonRecord, find_running_daemon
from lab.paths import Paths
from lab.pve import hosts


def fail(message: str) -> NoReturn:
    """Print the message; raises typer.Exit."""
    typer.echo(f"lab: {message}", err=True)
    raise typer.Exit(1)


@contextmanager
def failing_on(*error_types: type[Exception]) -> Iterator[None]:
    """End the command with the message of such an error in the block."""
    try:
        yield
    except error_types as error:
        fail(str(error))


def require_daemon() -> DaemonRecord:
    """The running daemon; exits if the lab is not up."""
    return find_running_daemon(Paths.default()) or fail("the lab is not up; start it with `haproof lab up`")


def has_cluster(daemon: DaemonRecord) -> bool:
    """Whether the lab has several hosts."""
    return hosts.read_count(Path(daemon.state)) > 1


def request(operation: str, *arguments: object) -> Any:
    """Let the daemon run an operation of `lab.pve.by_hand`."""
    require_daemon()
    with failing_on(control.ControlError):
        return control.request(Paths.default(), operation, *arguments)


def list_hosts(daemon: DaemonRecord) -> list[dict[str, Any]]:
    """The name, power and address of each host; in a cluster, all that `lab.pve.by_hand.list_hosts` returns."""
    single = {"name": hosts.NODE, "power": "on", "address": hosts.SINGLE_ADDRESS}
    return list(request("list_hosts")) if has_cluster(daemon) else [single]


def connect_to_api(daemon: DaemonRecord) -> Any:
    """Move this process into the lab's network, and return a client of its Proxmox VE API."""
    from proxmoxer import ProxmoxAPI  # noqa: PLC0415 - slow, and most commands do not need the API

    from common.tls_adapter import PrivateCaAdapter  # noqa: PLC0415

    state = Path(daemon.state)
    addresses = [each["address"] for each in list_hosts(daemon) if each["power"] == "on"]
    if not addresses:
        fail(f"no host is up; start one with `haproof lab host on {hosts.NODE}`")
    namespace.join_network_of(daemon.pid)
    api = ProxmoxAPI(
        addresses[0],
        user="root@pam",
        token_name="haproof",
        token_value=(state / "api-token").read_text().strip(),
        verify_ssl=str(state / "pve-root-ca.pem"),
        timeout=30,
    )
    api._store["session"].mount("https://", PrivateCaAdapter())  # proxmoxer has no option for it
    return api
