"""Debian's Apache on loopback, with the modules and the configuration of the replicas, but without PHP."""

import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from common.poll import poll
from provisioning.php import SOURCES

MODULES = (
    "mpm_prefork access_compat alias auth_basic authn_core authn_file authz_core authz_host authz_user autoindex "
    "deflate dir env expires filter mime negotiation remoteip rewrite setenvif"
)


@contextmanager
def serve(root: Path) -> Iterator[Callable[[str], tuple[int, bytes]]]:
    """Yields a function that returns the status and the body of a path; skips the test without `apache2-bin`."""
    if not (program := shutil.which("apache2")):
        pytest.skip("needs the package apache2-bin")
    modules = Path(program).parent.parent / "lib/apache2/modules"
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    settings = [
        *(f"LoadModule {name}_module {modules}/mod_{name}.so" for name in MODULES.split()),
        *(f"Listen 127.0.0.1:{port}", f"DocumentRoot {root}", "TypesConfig /dev/null", "User nobody", "Group nogroup"),
        *(
            f"PidFile {root}.pid",
            f"ErrorLog {root}.log",
            f"DefaultRuntimeDir {root.parent}",
            "DirectoryIndex index.php",
        ),
        f"<Directory {root}>\nOptions FollowSymLinks\nAllowOverride All\nRequire all granted\n</Directory>",
        f"Include {SOURCES}/apache.conf",
    ]
    (config := root.with_suffix(".conf")).write_text("\n".join(settings) + "\n")

    def get(path: str) -> tuple[int, bytes]:
        with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
            connection.request("GET", path)
            reply = connection.getresponse()
            return reply.status, reply.read()

    def listens() -> bool:
        with socket.socket() as attempt:
            return attempt.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([program, "-X", "-f", config], start_new_session=True) as process:
        try:
            poll("Apache", listens, timeout_s=30, interval_s=0.05)
            yield get
        finally:
            process.kill()
