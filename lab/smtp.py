"""The mail server of the site's owner: aiosmtpd accepts e-mails after STARTTLS and a login, and relays none.

`python -m lab.smtp STATE MAILDIR FD` serves on an inherited socket. All e-mails go to the Maildir of `lab.edge.imap`.
"""

import asyncio
import hmac
import socket
import ssl
import sys
from dataclasses import dataclass
from pathlib import Path

from aiosmtpd.smtp import SMTP, AuthResult, Envelope, LoginPassword, Session

from lab.daemon import certificates
from lab.edge import imap

PORT = 587


@dataclass(frozen=True)
class Delivery:
    """The handler of aiosmtpd."""

    maildir: Path

    async def handle_DATA(self, _server: SMTP, _session: Session, envelope: Envelope) -> str:
        """Deliver an e-mail, with its envelope's sender in Return-Path."""
        content = envelope.original_content or b""
        imap.deliver(self.maildir, f"Return-Path: <{envelope.mail_from}>\r\n".encode() + content)
        return "250 Delivered"


async def serve(state: Path, maildir: Path, listening: socket.socket) -> None:
    """Serve until the process ends. The login is that of the mailbox, and the certificate that of the edge."""
    certificate, key, _ = certificates.ensure_certificate(state / "edge", [listening.getsockname()[0]])
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate, key)
    password = (state / "imap-password").read_bytes().strip()

    def authenticate(_server: SMTP, _session: Session, _envelope: Envelope, _: str, login: LoginPassword) -> AuthResult:
        is_right = login.login == imap.USER.encode() and hmac.compare_digest(login.password, password)
        return AuthResult(success=is_right, handled=False)

    def create_protocol() -> SMTP:
        return SMTP(
            Delivery(maildir),
            hostname="mail.example.org",
            tls_context=context,
            require_starttls=True,
            auth_required=True,
            authenticator=authenticate,
        )

    async with await asyncio.get_running_loop().create_server(create_protocol, sock=listening) as server:
        await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(serve(Path(sys.argv[1]), Path(sys.argv[2]), socket.socket(fileno=int(sys.argv[3]))))
