"""Reads the PINs of Cloudflare Access from an IMAP mailbox. Folders are opened read-only, so no e-mail is marked."""

import email
import email.policy
import logging
import re
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from email.message import EmailMessage
from email.utils import getaddresses, parseaddr, parsedate_to_datetime, quote

from bs4 import BeautifulSoup
from imapclient import IMAPClient  # type: ignore[import-untyped]
from imapclient.exceptions import LoginError  # type: ignore[import-untyped]

from clients.access import PIN_LIFE_S
from common.poll import DeadlineExceeded, poll
from common.tls import create_tls_context
from environments.model import Imap

SENDER_DOMAIN = "cloudflare.com"  # Access writes from noreply@notify.cloudflare.com
# Six digits on their own after the word “code”: not a part of a host name, a link or an id.
PIN_AFTER_LABEL = re.compile(r"\bcode\b.*?(?<![\w.#=/-])([0-9]{6})(?![\w@-]|\.\w)", re.IGNORECASE | re.DOTALL)
TIMEOUT_S = 30
logging.getLogger("imapclient").setLevel(logging.WARNING)  # its debug log has PINs, and may have the password


class MailboxError(Exception):
    """The mailbox cannot be read; the message says which setting to check."""


def read_pin(raw: bytes, address: str, host: str) -> str | None:
    """The PIN in an e-mail, if Cloudflare has recently sent the e-mail to `address` for a login at `host`."""
    try:
        message = email.message_from_bytes(raw, policy=email.policy.default)
        sender = parseaddr(str(message.get("From", "")))[1].lower().rpartition("@")[2]
        recipients = {one.lower() for _, one in getaddresses([str(one) for one in message.get_all("To", [])])}
        age_s = (datetime.now(UTC) - parsedate_to_datetime(str(message["Date"])).astimezone(UTC)).total_seconds()
        subject, text = str(message.get("Subject", "")), _read_text(message)
    except (ValueError, LookupError):  # a malformed header, or an unknown character set
        return None
    if not f".{sender}".endswith(f".{SENDER_DOMAIN}") or address.lower() not in recipients or age_s > PIN_LIFE_S:
        return None
    if not re.search(rf"(?<![\w.@-]){re.escape(host)}(?![\w-]|\.\w)", f"{subject} {text}", re.IGNORECASE):
        return None
    match = PIN_AFTER_LABEL.search(text)
    return match[1] if match else None


def _read_text(message: EmailMessage) -> str:
    body = message.get_body(("plain", "html"))
    if body is None:
        return ""
    text = str(body.get_content())
    return BeautifulSoup(text, "html.parser").get_text(" ") if body.get_content_subtype() == "html" else text


@dataclass(frozen=True)
class ImapMailbox:
    """The PINs for logins at `host`. Methods raise MailboxError."""

    settings: Imap
    host: str
    delivery_s: float = 120
    silence_s: float = 30
    interval_s: float = 2

    def receives(self, address: str) -> bool:
        """Whether the folders have an e-mail to `address`, which shows that a PIN would arrive, too."""
        if not address.isascii():
            raise MailboxError(f"IMAP cannot search for {address}; use an address of ASCII characters")
        with self._connect() as server:
            for folder in self.settings.folders:
                self._open(server, folder)
                if server.search(["TO", address]):
                    return True
        return False

    def expect_pin(self, address: str) -> Callable[[float], str | None]:
        """See `PinSource.expect_pin`."""
        with self._connect() as server:
            first_new = {folder: self._open(server, folder) for folder in self.settings.folders}

        def wait(timeout_s: float) -> str | None:
            with self._connect() as server, suppress(DeadlineExceeded):
                return poll(
                    f"a PIN for {address}",
                    lambda: self._find_pin(server, first_new, address),
                    timeout_s=timeout_s,
                    interval_s=self.interval_s,
                )
            return None

        return wait

    def _find_pin(self, server: IMAPClient, first_new: dict[str, int], address: str) -> str | None:
        for folder, first in first_new.items():
            self._open(server, folder)
            uids = server.search(["UID", f"{first}:*", "FROM", SENDER_DOMAIN])
            # `N:*` includes the last e-mail even if its UID is lower than N.
            for uid in sorted((uid for uid in uids if uid >= first), reverse=True):
                raw = server.fetch([uid], ["BODY.PEEK[]"]).get(uid, {}).get(b"BODY[]")
                if raw and (pin := read_pin(raw, address, self.host)):
                    return pin
            first_new[folder] = max([first, *(uid + 1 for uid in uids)])  # no e-mail is fetched twice
        return None

    def _open(self, server: IMAPClient, folder: str) -> int:
        """Open a folder read-only; returns the lowest UID that a new e-mail can have."""
        try:
            next_uid = server.select_folder(folder, readonly=True).get(b"UIDNEXT")
        except IMAPClient.AbortError:
            raise
        except IMAPClient.Error:
            raise MailboxError(f"{self.settings.host} has no folder “{folder}”; correct edge.imap.folders") from None
        return int(next_uid or max(server.search(), default=0) + 1)

    @contextmanager
    def _connect(self) -> Iterator[IMAPClient]:
        settings = self.settings
        where = f"{settings.host}:{settings.port}"
        try:
            context = create_tls_context(settings.ca)
            with IMAPClient(settings.host, settings.port, ssl_context=context, timeout=TIMEOUT_S) as server:
                if not self._log_in(server):
                    raise MailboxError(
                        f"{where} refuses the login of {settings.user}; check edge.imap.password "
                        "(many providers require an app password)"
                    )
                yield server
        # No exception chaining: a traceback through the library would show the password.
        except ssl.SSLCertVerificationError as error:
            raise MailboxError(f"{where} is not trusted ({error.verify_message}); check edge.imap.ca") from None
        except (OSError, IMAPClient.Error) as error:
            raise MailboxError(f"cannot read {where} by IMAP over TLS ({error}); check edge.imap") from None

    def _log_in(self, server: IMAPClient) -> bool:
        user, password = self.settings.user, self.settings.password.reveal()
        try:
            if re.fullmatch(r"[ -~]+", user + password):
                server.login(f'"{quote(user)}"', password)  # the library quotes only the password
            else:  # LOGIN takes only ASCII
                server.plain_login(user, password)
        except LoginError as error:
            if isinstance(error.__context__, IMAPClient.AbortError):  # the connection broke off
                raise
            return False
        return True
