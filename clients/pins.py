"""Where tests get the PINs of Cloudflare Access from: a mailbox, a person, or a test inbox."""

import io
import re
import select
import termios
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from clients.access import PIN_LIFE_S, InboxClient
from clients.imap import ImapMailbox
from common.verdict import NotTested
from environments.model import Edge


class PinSource(Protocol):
    """Receives the e-mails to the owner's addresses."""

    @property
    def delivery_s(self) -> float:
        """How long a PIN may take to arrive."""

    @property
    def silence_s(self) -> float:
        """How long to wait for a PIN that must not arrive, after a later PIN has arrived."""

    def receives(self, address: str) -> bool:
        """Whether a PIN for `address` would arrive here."""

    def expect_pin(self, address: str) -> Callable[[float], str | None]:
        """Call before you request a PIN. Returns a function that takes a timeout and returns the PIN, or None."""


@dataclass(frozen=True)
class TypedPins:
    """A person reads the e-mails and types the PINs. Raises NotTested if nobody responds."""

    terminal: str = "/dev/tty"  # not standard input, which pytest closes
    response_s: float = PIN_LIFE_S
    delivery_s: float = 120
    silence_s: float = 30

    def receives(self, address: str) -> bool:
        """Always True: each prompt names the address."""
        return True

    def expect_pin(self, address: str) -> Callable[[float], str | None]:
        """See `PinSource.expect_pin`. Raises at once without a terminal, so that no e-mail is sent in vain."""
        self._open().close()
        return lambda timeout_s: self._ask(address, timeout_s)

    def _open(self) -> io.FileIO:
        try:
            return io.FileIO(self.terminal, "r+")
        except OSError as error:
            raise NotTested("edge.typed_pins needs a terminal; run the tests in one, or set edge.imap") from error

    def _ask(self, address: str, timeout_s: float) -> str | None:
        with self._open() as terminal:
            termios.tcflush(terminal, termios.TCIFLUSH)  # discard earlier input
            terminal.write(f"\nA PIN was requested for {address}. Do not open the e-mail's link.\n".encode())
            while True:
                terminal.write(f'Type the new PIN, or "none" if none arrives within {timeout_s:.0f} s: '.encode())
                is_ready = select.select([terminal], [], [], self.response_s)[0]
                line = terminal.readline() if is_ready else b""
                if not line:
                    raise NotTested(f"nobody typed the PIN for {address}")
                typed = "".join(line.decode(errors="replace").lower().split())
                if typed == "none":
                    return None
                if re.fullmatch(r"[0-9]{6}", typed):
                    return typed


def open_pin_source(edge: Edge) -> PinSource:
    """The first source that `edge` declares; contacts nothing. Raises ValueError if there is none."""
    if edge.imap:
        return ImapMailbox(edge.imap, edge.public_host)
    if edge.typed_pins:
        return TypedPins()
    if edge.mailbox:
        return InboxClient(edge.mailbox, edge.ca)
    raise ValueError("expected edge.imap, edge.typed_pins or edge.mailbox")
