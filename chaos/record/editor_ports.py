"""Gives each connection of an editor a source port that was not used lately; `probe.source_ports` says why."""

import errno
import time
from itertools import islice

import requests
from urllib3 import HTTPConnectionPool, HTTPSConnectionPool
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import NewConnectionError

from chaos.record.probe import PORTS_TRIED, source_ports
from common.tls_adapter import PrivateCaAdapter

EDITOR_PORTS = range(61_000, 65_536)  # above the range that the kernel uses
EDITOR_PORTS_PER_S = 10  # at most; then the range lasts for seven minutes

_ports = source_ports(time.time(), EDITOR_PORTS, EDITOR_PORTS_PER_S)


class EditorConnection(HTTPConnection):
    """A connection that takes the next port whenever it opens."""

    def connect(self) -> None:
        """Skip ports that are in use; raises the errors of urllib3."""
        for port in islice(_ports, PORTS_TRIED):
            self.source_address = ("", port)
            try:
                return super().connect()
            except NewConnectionError as error:
                if getattr(error.__cause__, "errno", None) != errno.EADDRINUSE:
                    raise
        raise NewConnectionError(self, f"{PORTS_TRIED} ports in a row are in use on this machine")


class EditorTlsConnection(EditorConnection, HTTPSConnection):
    """The same with TLS."""


class EditorPool(HTTPConnectionPool):
    """A pool of such connections."""

    ConnectionCls = EditorConnection


class EditorTlsPool(HTTPSConnectionPool):
    """The same with TLS."""

    ConnectionCls = EditorTlsConnection


def use_editor_ports(session: requests.Session) -> None:
    """Make all later connections of `session` come from EDITOR_PORTS, in turn."""
    adapter = PrivateCaAdapter()
    adapter.poolmanager.pool_classes_by_scheme = {"http": EditorPool, "https": EditorTlsPool}
    for prefix in ("http://", "https://"):
        session.mount(prefix, adapter)
