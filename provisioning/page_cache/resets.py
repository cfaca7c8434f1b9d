"""Ends the requests that are open at a lost machine: `resets.py VIP NODE_PORT WORKER,... [CACHE,...]`.

A machine without power closes no connection, so the other side would wait for minutes.

- At a lost worker, the other side is this cache. It closes its own connections to that worker.
- At a lost cache, the other side is a visitor on the LAN. Caches tell each other which connections are open at the VIP.
  The one that takes the VIP sends each visitor an ACK that is out of sequence. The visitor answers with a correct one
  (RFC 9293, section 3.10.7.4), and the kernel, which has no such connection, resets it.

It runs on the cache's machine, with the standard library only.
"""

import ctypes
import errno
import select
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

# Rounds are counted, not seconds: after a pause of this machine, no worker has missed any.
ROUND_S = 0.25
ROUNDS_UNTIL_TCP, ROUNDS_UNTIL_LOST = 4, 12
ROUNDS_OF_ACKS = (1, 4, 12)  # after the VIP has come; a visitor may still send to the former cache at first
SSH_PORT, HTTP_PORT = 22, 80
PROTOCOL = 253  # of IP, between caches (RFC 3692); so no port is open
CONNECTIONS_MAX = 10_000
FIN, SYN, RST, ACK = 0x01, 0x02, 0x04, 0x10
ECHO_REQUEST = struct.pack("!BBHI", 8, 0, 0xF7FF, 0)
SO_ATTACH_FILTER = 26


def compute_checksum(data: bytes) -> int:
    """That of TCP, for an even number of bytes (RFC 1071)."""
    return 0xFFFF - (int.from_bytes(data, "big") % 0xFFFF or 0xFFFF)


def read_packets(receiver: socket.socket) -> Iterator[tuple[str, bytes]]:
    """The sender and the payload of each IP packet that waits at a raw socket."""
    with suppress(OSError):
        while True:
            packet, (sender, _) = receiver.recvfrom(128)
            yield sender, packet[4 * (packet[0] & 0xF) :]


def open_raw(protocol: int) -> socket.socket:
    """A socket that never waits."""
    return socket.socket(socket.AF_INET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol)


@dataclass
class Worker:
    """Its kernel answers a ping and a connection to SSH however busy the replicas are. A firewall may drop either."""

    address: str
    missed: int = 0
    has_answered: bool = False
    _attempt: socket.socket | None = None

    def hear(self) -> None:
        """It has answered."""
        self.missed, self.has_answered = 0, True

    def is_newly_lost(self) -> bool:
        """Begin a round; True once for each silence."""
        self.missed += 1
        if self._attempt:
            with self._attempt as attempt:
                _, ended, _ = select.select([], [attempt], [], 0)
                if ended and attempt.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) in (0, errno.ECONNREFUSED):
                    self.hear()
            self._attempt = None
        if self.missed >= ROUNDS_UNTIL_TCP:
            attempt = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            if (code := attempt.connect_ex((self.address, SSH_PORT))) == errno.EINPROGRESS:
                self._attempt = attempt
            else:
                attempt.close()
                if code in (0, errno.ECONNREFUSED):
                    self.hear()
        is_lost = self.has_answered and self.missed > ROUNDS_UNTIL_LOST
        self.has_answered &= not is_lost
        return is_lost


@dataclass
class Visitors:
    """The connections to the VIP. `at_peers` has those at other caches, as 4 bytes of address and 2 of port."""

    vip: str
    peers: Sequence[str]
    at_peers: dict[bytes, None] = field(default_factory=dict)
    _rounds_with_vip: int = 0

    def __post_init__(self) -> None:
        self.segments, self.messages = open_raw(socket.IPPROTO_TCP), open_raw(PROTOCOL)
        # Classic BPF, for segments to the VIP's HTTP port that open or close a connection.
        program = (
            (0x20, 0, 0, 16),  # load the destination address
            (0x15, 0, 6, int.from_bytes(socket.inet_aton(self.vip), "big")),
            (0xB1, 0, 0, 0),  # skip the IP header
            (0x48, 0, 0, 2),  # load the destination port
            (0x15, 0, 3, HTTP_PORT),
            (0x50, 0, 0, 13),  # load the flags
            (0x45, 0, 1, FIN | SYN | RST),
            (0x06, 0, 0, 128),  # accept
            (0x06, 0, 0, 0),  # drop
        )
        code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *line) for line in program))
        address = ctypes.addressof(code)
        self.segments.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(program), address))

    def exchange(self) -> None:
        """Tell the other caches of connections that have opened or closed here, and note theirs."""
        for visitor, segment in read_packets(self.segments):
            for peer in self.peers:
                with suppress(OSError):
                    self.messages.sendto(socket.inet_aton(visitor) + segment[:2] + segment[13:14], (peer, 0))
        for sender, message in read_packets(self.messages):
            if sender in self.peers and len(message) == 7:
                self.at_peers.pop(message[:6], None)
                if message[6] & SYN:
                    self.at_peers[message[:6]] = None
                if len(self.at_peers) > CONNECTIONS_MAX:
                    del self.at_peers[next(iter(self.at_peers))]

    def follow_vip(self) -> None:
        """Call it in each round."""
        with open_raw(socket.IPPROTO_TCP) as sender:
            try:
                sender.bind((self.vip, 0))
            except OSError:
                self._rounds_with_vip = 0
                return
            self._rounds_with_vip += 1
            for connection in self.at_peers if self._rounds_with_vip in ROUNDS_OF_ACKS else ():
                with suppress(OSError):
                    sender.sendto(self._create_ack(connection), (socket.inet_ntoa(connection[:4]), 0))
        if self._rounds_with_vip == ROUNDS_OF_ACKS[-1]:
            self.at_peers.clear()

    def _create_ack(self, connection: bytes) -> bytes:
        start = struct.pack("!H2sIIBBH", HTTP_PORT, connection[4:], 0, 0, 5 << 4, ACK, 1024)
        pseudo_header = socket.inet_aton(self.vip) + connection[:4] + struct.pack("!HH", socket.IPPROTO_TCP, 20)
        return start + struct.pack("!HH", compute_checksum(pseudo_header + start), 0)


def main(vip: str, node_port: str, addresses: str, peers: str = "") -> None:
    """Run until a signal ends it."""
    workers = {address: Worker(address) for address in addresses.split(",")}
    visitors = Visitors(vip, peers.split(",") if peers else ())
    pings = open_raw(socket.IPPROTO_ICMP)
    while True:
        for worker in workers.values():
            if worker.is_newly_lost():
                sys.stderr.write(f"{worker.address} is silent: closing the connections to it\n")
                command = ["ss", "--kill", "--tcp", "--numeric", "dst", f"{worker.address}:{node_port}"]
                subprocess.run(command, stdout=subprocess.DEVNULL, check=False)
            with suppress(OSError):
                pings.sendto(ECHO_REQUEST, (worker.address, 0))
        visitors.follow_vip()
        until_s = time.monotonic() + ROUND_S
        while (left_s := until_s - time.monotonic()) > 0:
            select.select([visitors.segments, visitors.messages], [], [], left_s)
            visitors.exchange()
        for sender, _ in read_packets(pings):
            if sender in workers:
                workers[sender].hear()


if __name__ == "__main__":
    main(*sys.argv[1:])
