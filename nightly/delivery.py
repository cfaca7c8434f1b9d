"""Sends messages through Apprise, and calls the heartbeat. The addresses are secrets, so errors name only keys."""

import logging
import re
from collections.abc import Iterator, Mapping

import apprise
import requests

from environments.secret import SecretMissing, SecretRef
from nightly.memory import Memory, Message

TIMEOUT_S = 15
OUTBOX_MAX = 100  # messages; more than three months of nights
PART = re.compile(r".{1,1500}(?:\n|\Z)|.{1,1500}", re.DOTALL)  # whole lines if possible; Discord takes 2,000 characters
REFUSED = "The receiver refused the text of this message. See `haproof status`, and the results in out/nights/."


def create_receiver(address: SecretRef) -> apprise.Apprise:
    """The Apprise client for an address; raises SecretMissing, also if Apprise does not understand the address."""
    logging.getLogger("apprise").disabled = True  # its warnings quote addresses
    receiver = apprise.Apprise(asset=apprise.AppriseAsset(app_id="haproof", app_desc="haproof", async_mode=False))
    if not receiver.add(address.reveal()):
        raise SecretMissing(f"{address} is no URL that Apprise knows; see docs/nights.md")
    if not re.search(r"[?&;]overflow=", address.reveal(), re.IGNORECASE):
        for service in receiver:
            service.overflow_mode = apprise.OverflowMode.SPLIT  # by default, Apprise ignores the limits that it knows
    return receiver


def send(address: SecretRef, message: Message) -> str:
    """Send a message. Returns why the delivery failed, or an empty string."""
    try:
        receiver = create_receiver(address)
    except SecretMissing as error:
        return str(error)
    is_sent = receiver.notify(message.body, message.title, body_format=apprise.NotifyFormat.TEXT)
    return "" if is_sent else f"the receiver in {address} does not respond, or refuses the message"


def send_with_fallbacks(address: SecretRef, message: Message, *, blocks_others: bool) -> str:
    """Like `send`: whole, then in parts, then a placeholder if the message `blocks_others` that wait behind it."""
    why, parts = send(address, message), PART.findall(message.body)
    if why and (len(parts) > 1 or blocks_others):
        for number, part in enumerate(parts, start=1):
            title = f"{message.title} ({number}/{len(parts)})" if len(parts) > 1 else message.title
            if why := send(address, Message(title=title, body=part)):
                break
    if why and blocks_others and not (why := send(address, Message(title=message.title, body=REFUSED))):
        send(address, message)  # the receiver may only have been down until now
    return why


def queue(memory: Memory, message: Message, receivers: Mapping[str, SecretRef]) -> None:
    """Put a message into the outbox, for all receivers."""
    memory.outbox = [*memory.outbox, message.model_copy(update={"waiting": list(receivers)})][-OUTBOX_MAX:]


def deliver(memory: Memory, receivers: Mapping[str, SecretRef]) -> list[str]:
    """Send the outbox; returns an error for each receiver whose messages stay in it.

    Each receiver gets its messages in their order, so a repair never arrives before its failure.
    """
    errors = []
    for name, address in receivers.items():
        waiting = [message for message in memory.outbox if name in message.waiting]
        for message in waiting:
            if why := send_with_fallbacks(address, message, blocks_others=message is not waiting[-1]):
                errors.append(f"nightly.notify.{name}: {why}; the message is kept for the next try")
                break
            message.waiting.remove(name)
    memory.outbox = [message for message in memory.outbox if receivers.keys() & message.waiting]
    return errors


def call_heartbeat(address: SecretRef | None) -> Iterator[str]:
    """Request the address; yields an error if that fails."""
    try:
        if address:
            requests.get(address.reveal(), timeout=TIMEOUT_S).raise_for_status()
    except SecretMissing as error:
        yield f"nightly.heartbeat: {error}"
    except requests.RequestException as error:
        status = "" if error.response is None else f" {error.response.status_code}"
        yield f"nightly.heartbeat: the address in {address} fails ({type(error).__name__}{status})"
