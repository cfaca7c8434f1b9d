"""The lab's IMAP server, a real Dovecot, on loopback."""

import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from common.poll import poll
from environments.model import Imap
from lab.daemon.certificates import ensure_certificate
from lab.edge.imap import USER, ImapServer


@contextmanager
def live_imap(password: str = 'pass "word" \\ 1') -> Iterator[tuple[Imap, Path]]:
    """Yield the settings of a running server, and its Maildir."""
    # Not pytest's folder, which only its owner can enter.
    with tempfile.TemporaryDirectory() as name:
        server = ImapServer(Path(name))
        certificate, key, ca = ensure_certificate(server.folder / "tls", ["127.0.0.1"])
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        server.prepare("127.0.0.1", port, password, certificate, key)
        (secret := server.folder / "password").write_text(password)

        def listens() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        with subprocess.Popen(server.argv) as process:
            try:
                poll("Dovecot", listens, timeout_s=30, interval_s=0.05)
                settings = {"host": "127.0.0.1", "port": port, "user": USER, "password": f"file:{secret}"}
                yield Imap.model_validate({**settings, "ca": str(ca)}), server.maildir
            finally:
                process.terminate()
