"""Where the site's files are: in the file server's export, or in a folder of haproof on a NAS."""

import re
import secrets
from dataclasses import dataclass, field, replace
from posixpath import dirname, join
from typing import Self

from environments.model import Environment
from environments.roles import Role

# A folder has these two. The marker is beside the site, so that no backup, restore or plugin touches it.
SITE, MARKER = "site", "haproof-target.txt"
IN_FOLDER = re.compile(rf"/haproof-[a-z0-9-]+-[0-9a-f]{{8}}/{SITE}$")
# `sync`: without it, Linux reports a full disk of the file server only when a file is closed. PHP ignores errors of a
# close, so WordPress would confirm uploads that are lost.
# `lookupcache=positive`: without it, a replica that has looked for a file in vain does not see it for up to a minute
# after another replica has created it. During updates it would ignore maintenance mode, and then miss the new plugin.
WRITE_OPTIONS = ("sync", "lookupcache=positive")


@dataclass(frozen=True)
class Place:
    """A directory that replicas mount, and their version of NFS."""

    server: str
    path: str
    version: str = field(default="3", compare=False)

    def __str__(self) -> str:
        return f"{self.server}:{self.path}"

    @classmethod
    def of_file_server(cls, environment: Environment) -> Self:
        """The file server's own export."""
        worker, server = environment.with_role(Role.WORKER)[0], environment.with_role(Role.NFS)[0]
        return cls(str(environment.address_from(worker, server)), environment.nfs.export)

    @classmethod
    def choose_new(cls, environment: Environment) -> Self:
        """One that the file declares; on a NAS, it has a name that no folder has yet."""
        nfs = environment.nfs
        if not nfs.server:
            return cls.of_file_server(environment)
        folder = f"haproof-{environment.name}-{secrets.token_hex(4)}"
        return cls(str(nfs.server), join(nfs.path or "/", folder, SITE), nfs.version)

    @classmethod
    def parse(cls, row: str) -> Self | None:
        """The place in a `row`; None if that is empty."""
        return cls(*match.groups()) if (match := re.fullmatch(r"([^:]+):(.+) (\S+)", row)) else None

    @property
    def row(self) -> str:
        """Its value in a record."""
        return f"{self} {self.version}"

    @property
    def is_on_nas(self) -> bool:
        """Whether it is in a folder of haproof."""
        return bool(IN_FOLDER.search(self.path))

    @property
    def parent(self) -> Self:
        """Of a site on a NAS, its folder; of that folder, the export."""
        return replace(self, path=dirname(self.path))

    @property
    def mount_options(self) -> tuple[str, ...]:
        """Those of the site's volume."""
        return ("hard", f"nfsvers={self.version}", *WRITE_OPTIONS)

    def is_declared(self, environment: Environment) -> bool:
        """Whether the files may stay here."""
        nfs = environment.nfs
        if not self.is_on_nas:
            return not nfs.server
        return (self.server, self.parent.parent.path) == (str(nfs.server), nfs.path)

    def follow(self, environment: Environment) -> Self:
        """The same place; with the file's version of NFS, if the file declares it."""
        if not self.is_on_nas:
            return self.of_file_server(environment)
        return replace(self, version=environment.nfs.version) if self.is_declared(environment) else self
