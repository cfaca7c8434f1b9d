"""ARP requests for an address, sent by the runner if on the same segment, else by machines on that segment."""

import json
import re
import secrets
import socket
import struct
import subprocess
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address

from clients.ssh import CommandResult, Shell, Unreachable
from common.verdict import NotTested
from environments.model import Machine

ETHERTYPE_ARP = 0x0806
REQUEST, REPLY = 1, 2
BROADCAST = b"\xff" * 6
# Hardware Ethernet, protocol IPv4, their lengths, operation; then both sides' addresses (RFC 826).
BODY = struct.Struct("!HHBBH6s4s6s4s")
HEADER = struct.Struct("!6s6sH")
SOL_PACKET, PACKET_ADD_MEMBERSHIP, PACKET_MR_UNICAST = 263, 1, 3
MEMBERSHIP = struct.Struct("iHH8s")  # packet(7): packet_mreq
ROUNDS = 5
LISTEN_S = 0.4  # all replies on one segment arrive within milliseconds of each other


@dataclass(frozen=True)
class RunnerInterface:
    """An interface of the runner, and the runner's address on that interface."""

    interface: str
    address: IPv4Address


def build_request(mac: bytes, source: IPv4Address, wanted: IPv4Address, reply_to: bytes = b"") -> bytes:
    """An ARP request for `wanted`, as a broadcast frame from `mac`. Replies go to `reply_to`, or else to `mac`."""
    body = BODY.pack(1, 0x0800, 6, 4, REQUEST, reply_to or mac, source.packed, bytes(6), wanted.packed)
    return HEADER.pack(BROADCAST, mac, ETHERTYPE_ARP) + body


def parse_reply(frame: bytes, wanted: IPv4Address) -> str | None:
    """The MAC address in an ARP reply for `wanted`; None for any other frame."""
    if len(frame) < HEADER.size + BODY.size or HEADER.unpack_from(frame)[2] != ETHERTYPE_ARP:
        return None
    _, _, _, _, operation, mac, address, _, _ = BODY.unpack_from(frame, HEADER.size)
    return mac.hex(":") if operation == REPLY and address == wanted.packed else None


def parse_arping(text: str) -> set[str]:
    """The MAC addresses in the output of any implementation of arping."""
    return {mac.lower() for mac in re.findall(r"[0-9A-Fa-f]{2}(?::[0-9A-Fa-f]{2}){5}", text)}


def read_route(address: IPv4Address) -> dict[str, str]:
    """The runner's route to `address`, with the keys of `ip -j route`; empty if there is none. Nothing is sent."""
    try:
        done = subprocess.run(
            ["ip", "-j", "route", "get", str(address)], capture_output=True, text=True, check=True, timeout=5
        )
    except (FileNotFoundError, subprocess.CalledProcessError, subprocess.TimeoutExpired):
        return {}
    return dict(json.loads(done.stdout)[0])


def find_segment(address: IPv4Address) -> RunnerInterface | None:
    """The runner's interface on the segment of `address`; None if a router is in between, or there is no route."""
    route = read_route(address)
    if "gateway" in route or "prefsrc" not in route or route.get("type") == "local":
        return None
    return RunnerInterface(str(route["dev"]), IPv4Address(route["prefsrc"]))


def send_requests(segment: RunnerInterface, wanted: IPv4Address, rounds: int, *, aside: bool = False) -> list[str]:
    """The MAC address of every reply to `rounds` requests; raises PermissionError without CAP_NET_RAW.

    Each reply updates the runner's ARP cache, and so changes where the runner sends visitors' requests. With `aside`,
    replies go to a MAC address that only this socket listens to, and requests have no sender IP address to cache.
    """
    heard = []
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETHERTYPE_ARP)) as wire:
        wire.bind((segment.interface, ETHERTYPE_ARP))
        mac = wire.getsockname()[4]
        request = build_request(mac, segment.address, wanted)
        if aside:
            other, index = b"\x02" + secrets.token_bytes(5), socket.if_nametoindex(segment.interface)
            wire.setsockopt(SOL_PACKET, PACKET_ADD_MEMBERSHIP, MEMBERSHIP.pack(index, PACKET_MR_UNICAST, 6, other))
            request = build_request(mac, IPv4Address(0), wanted, other)
        for _ in range(rounds):
            wire.send(request)
            until = time.monotonic() + LISTEN_S
            while (left := until - time.monotonic()) > 0:
                wire.settimeout(left)
                try:
                    frame = wire.recv(2048)
                except TimeoutError:
                    break
                if found := parse_reply(frame, wanted):
                    heard.append(found)
    return heard


def find_owners(wanted: IPv4Address, shell: Shell, machines: Iterable[Machine], rounds: int = ROUNDS) -> set[str]:
    """The MAC addresses that reply for `wanted` on its segment to `rounds` requests.

    Raises NotTested when neither the runner nor any of `machines` can send ARP requests.
    """
    if segment := find_segment(wanted):
        try:
            # Some networks, such as Wi-Fi, deliver no frames for a second MAC address.
            return set(send_requests(segment, wanted, rounds, aside=True) or send_requests(segment, wanted, 2))
        except PermissionError:
            pass  # the runner has no root rights: the machines are on the segment too
    device = f"$(ip route get {wanted} | sed -n 's/.* dev \\([^ ]*\\).*/\\1/p')"
    script = f"command -v arping >/dev/null || exit 9; arping -c {rounds} -w {rounds} -I {device} {wanted}"

    def send_from(machine: Machine) -> CommandResult | None:
        with suppress(Unreachable):  # during a drill, some machines are down
            return shell.run(machine, script)
        return None

    # A machine does not reply to its own request: a second machine must send the request as well.
    with ThreadPoolExecutor() as pool:
        results = [result for result in pool.map(send_from, machines) if result and result.exit_code != 9]
    if not results:
        raise NotTested(
            f"cannot send ARP requests: this computer is not root, or not in the network of {wanted}, and no machine "
            "that responds has arping (package iputils-arping)"
        )
    return {mac for result in results for mac in parse_arping(result.stdout)}
