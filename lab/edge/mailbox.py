"""The e-mails with PINs. They go to the test inbox, in memory, and to the Maildir of the lab's IMAP server."""

from collections import deque
from email.message import EmailMessage
from email.utils import formatdate, make_msgid
from html import escape
from pathlib import Path

from lab.edge.imap import deliver

EMAILS_MAX = 100
SENDER_HOST = "notify.cloudflare.com"


def compose_pin_email(address: str, host: str, pin: str, link: str) -> EmailMessage:
    """An e-mail with the sender, subject and parts of Cloudflare's: text and HTML, with the PIN and a link."""
    message = EmailMessage()
    message["From"], message["To"] = f"Cloudflare <noreply@{SENDER_HOST}>", address
    message["Subject"] = f"Cloudflare Access login code for {host}"
    message["Date"], message["Message-ID"] = formatdate(), make_msgid(domain=SENDER_HOST)
    validity = "It is valid for 10 minutes, or until you request another one."
    message.set_content(
        f"Your Cloudflare Access code\n{pin}\n{validity}\n\nOr log in to {host} here: {link}\n", cte="quoted-printable"
    )
    message.add_alternative(
        f"<html><style>.code {{ color: #313131 }}</style><h1>Your Cloudflare Access code</h1><p class=code>{pin}</p>"
        f'<p>{validity}</p><a href="{escape(link)}">Log in to {escape(host)}</a></html>',
        subtype="html",
        cte="quoted-printable",
    )
    return message


class Mailbox:
    """The latest e-mails to each address. `maildir` receives the PINs for all addresses."""

    def __init__(self, maildir: Path | None = None) -> None:
        self._emails: dict[str, deque[str]] = {}
        self._maildir = maildir

    def send(self, address: str, text: str) -> None:
        """Deliver a text to the test inbox."""
        self._emails.setdefault(address.lower(), deque(maxlen=EMAILS_MAX)).append(text)

    def send_pin(self, address: str, host: str, pin: str, link: str) -> None:
        """Deliver the PIN for a login at `host`; `link` logs in without typing it."""
        self.send(address, f"Your code is {pin}")
        if self._maildir:
            deliver(self._maildir, bytes(compose_pin_email(address, host, pin, link)))

    def read(self, address: str) -> list[str]:
        """All e-mails to an address, oldest first."""
        return list(self._emails.get(address.lower(), ()))
