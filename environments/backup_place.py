"""Whether a site has backups that outlast it: the owner's choice, and the device that has the repository."""

import re
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address

from environments.model import Environment

GUIDE = "docs/backups.md"
REPOSITORY_LINE, PASSWORD_LINE = 'repository = "s3:https://HOST/BUCKET"', 'password = "env:HAPROOF_BACKUP_PASSWORD"'
NO_CHOICE = f"""\
the file has neither [backup] nor the choice to go without.
Add these lines, and build ({GUIDE}):
    [backup]
    {REPOSITORY_LINE}    # restic's, on another device
    {PASSWORD_LINE}
To go without backups, add "backup" to this list at the top of the file:
    without = ["backup"]"""
A_HOST = "a host of the site's machines"
SERVICES = ("b2:", "azure:", "gs:", "swift:")  # restic's names of storage services; their addresses have no host
SERVER = re.compile(r"(?:(?:rest|s3):https?://|s3:(?://)?|sftp:(?://)?)(?:[^/]*@)?(?:\[([^]]+)\]|([\w.-]+)(?![\w.+-]))")


def lacks_choice(environment: Environment) -> bool:
    """Whether the file has neither backups of the site nor the choice to go without."""
    return environment.backup is None and "backup" not in environment.without


def find_server(repository: str) -> str:
    """The host name or address in restic's `repository`; empty if it names none."""
    match = SERVER.match(repository)
    return (match[1] or match[2]).lower().removesuffix(".") if match else ""


def list_site_devices(environment: Environment) -> Mapping[str, str]:
    """What the file calls each name and address of the site's machines, its hosts and its NAS."""
    hypervisor, nas = environment.hypervisor, environment.nfs.server
    urls = (hypervisor.api_url, *(host.api_url for host in hypervisor.hosts.values()))
    hosts = (*hypervisor.host_names, *(str(url.host).strip("[]") for url in urls if url))
    virtual = (*environment.virtual_addresses.values(), environment.wordpress.vip, environment.service_address)
    return {
        **dict.fromkeys(map(str.lower, hosts), A_HOST),
        **dict.fromkeys(map(str, virtual), "a virtual address of the site"),
        **{
            str(name): f"the site's machine {machine.name}"
            for machine in environment.machines
            for name in (machine.name, *machine.addresses.values())
        },
        **({str(nas): "the NAS that has the site's files"} if nas else {}),
    }


def describe_site_device(server: str, devices: Mapping[str, str]) -> str:
    """Which of the site's `devices` has this name or address, as the file server sees it; empty if none has."""
    is_local = server.rpartition(".")[2] == "localhost"
    with suppress(ValueError):
        address = ip_address(server)
        address = getattr(address, "ipv4_mapped", None) or address
        server, is_local = str(address), address.is_loopback or address.is_unspecified
    return "the file server itself" if is_local else devices.get(server, "")


def explain_site_device(repository: str, devices: Mapping[str, str]) -> str:
    """Why `repository` may be lost with the site's `devices`, as in “it is on …”; empty if it is on another one."""
    if repository.startswith(SERVICES):
        return ""
    if repository.startswith("rclone:"):
        return "is on a device that only rclone knows"
    if not (server := find_server(repository)):
        return "is a path on the file server"
    device = describe_site_device(server, devices)
    return device and f"is on {device}"
