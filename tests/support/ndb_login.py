"""Stands for ssh with a management server behind it. As a program, it serves the Unix socket of the option -L."""

import socketserver
import sys
import threading
from pathlib import Path


def create_login(states: Path) -> tuple[str, ...]:
    """The server replies with the lines of `states`; without that file, its machine is down. Logins are counted."""
    program = states.with_suffix(".ssh")
    program.write_text(f'#!/bin/sh\necho >> {states}.logins\nexec {sys.executable} -IS {__file__} {states} "$@"\n')
    program.chmod(0o755)
    return (str(program),)


def main() -> None:
    states, forward = Path(sys.argv[1]), sys.argv[sys.argv.index("-L") + 1]

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            if self.request.recv(100).startswith(b"get status\ntypes: NDB") and (lines := states.read_text()):
                self.request.sendall(f"node status\n{lines}\n".encode())

    if states.exists():
        server = socketserver.UnixStreamServer(forward.removesuffix(":127.0.0.1:1186"), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        sys.stdin.read()


if __name__ == "__main__":
    main()
