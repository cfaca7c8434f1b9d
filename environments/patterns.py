"""Says in words what the regular expressions of settings accept."""

from collections.abc import Sequence
from functools import cache
from itertools import pairwise
from typing import Any

from pydantic import TypeAdapter

from environments.model import Contact, Name
from environments.sections.cluster import NameOrAddress
from environments.sections.downloads import Sha256
from environments.sections.edge import HostName
from environments.sections.machines import DiskDirectory
from environments.sections.values import Email, Host

_CLOUDFLARE_ID = "32 characters of 0-9 and a-f, as on the domain's overview page at Cloudflare"
_VOLUME = "NAMESPACE/WORKLOAD/VOLUME, such as photos/server/library"
BY_TYPE: Sequence[tuple[Any, str]] = (
    (Name, "up to 63 lowercase letters (a-z), digits and inner hyphens, such as my-shop"),
    (NameOrAddress, "a machine's name or an IPv4 address"),
    (Sha256, "a SHA-256 checksum: 64 characters of 0-9 and a-f"),
    (Email, "an e-mail address, such as name@example.org"),
    (HostName, "a domain name in lowercase ASCII, such as www.example.org, without https:// or a path"),
    (DiskDirectory, "a directory in /var, /srv, /mnt, /opt or /home, without spaces or a final slash"),
    (Contact, "an address in ASCII, without spaces"),
    (Host, "a host name or an IP address"),
)
# By the name of a setting, or by that of its table and its own.
BY_KEY = {
    "account_id": _CLOUDFLARE_ID,
    "admin_user": "up to 60 letters (A-Z, a-z), digits and the characters _ . @ -",
    "at": "a time, such as 04:15",
    "containerd.version": "a minor version, such as 2.3",
    "controller_manager": "the name of a flag without its leading hyphens, such as node-monitor-period",
    "disposable_volumes": _VOLUME,
    "drill_hours": "a span of time, such as 02:00-05:00 or sat,sun 02:00-05:00",
    "export": "an absolute path without spaces or a final slash, such as /srv/wordpress",
    "fingerprint": "a SHA-256 fingerprint: 64 hexadecimal digits, with or without colons",
    "folders": "the name of a folder, without control characters",
    "health_command": "a shell command",
    "nfs.path": "an absolute path without spaces, such as /mnt/tank/web",
    "host": "a host name or an IPv4 address, without a port",
    "host_key": "a type and a key, as `ssh-keyscan -t ed25519 HOST` prints them after the name",
    "image_checksum": "sha256: or sha512: and a checksum in lowercase, or url: and the URL of a SHA512SUMS file",
    "image_tags": "the tag of an image, such as v1.2.3",
    "key_sha256": "64 characters of 0-9 and a-f, or file: and an absolute path",
    "kubeconfig": "the path of a file",
    "kubernetes.version": "a minor version, such as 1.36",
    "metrics_file": "a path that begins with / or ~ and ends with .prom",
    "multi_writer_volumes": _VOLUME,
    "optional_services": "NAMESPACE/NAME, such as blog/cache",
    "parameters": "the name of a parameter of NDB, such as MaxNoOfTables",
    "probe": "a path in ASCII that begins with /, without spaces",
    "repository": "a repository of restic without spaces, such as sftp:USER@HOST:/FOLDER",
    "schedule": "a time, such as 22:00 or mon..fri 22:00",
    "session_duration": "minutes or hours, such as 30m or 24h",
    "site.database": "a host name or an IP address",
    "storage": "the name of a storage: a letter, then letters, digits and the characters _ . -",
    "sysctls": "the name of a kernel parameter, such as net.ipv4.ip_forward",
    "tables_without_wait": "the name of a table, in which * stands for any characters, such as wp_statistics_*",
    "tag": "haproof- and then lowercase letters, digits and the characters _ . -",
    "token_id": "USER@REALM!NAME, such as haproof@pve!build",
    "user": "a login name of letters, digits and the characters _ . @ -",
    "variables": "the name of a variable in capitals, such as AWS_ACCESS_KEY_ID",
    "wordpress.database": "up to 64 letters, digits and the characters _ $ -",
    "zone_id": _CLOUDFLARE_ID,
}


def describe_pattern(pattern: str, location: Sequence[str | int]) -> str:
    """What the setting at `location` accepts, as words that follow “expected”."""
    if words := _index_types().get(pattern):
        return words
    for table, name in pairwise(("", *location)):
        if found := BY_KEY.get(f"{table}.{name}") or BY_KEY.get(str(name)):
            return found
    return f"a text that matches {pattern}"


@cache
def _index_types() -> dict[str, str]:
    return {TypeAdapter(kind).json_schema()["pattern"]: words for kind, words in BY_TYPE}
