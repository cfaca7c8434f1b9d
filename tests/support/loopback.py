"""Keeps this process on the loopback interface. The example files name addresses that belong to other people.

An audit hook also sees name lookups and datagrams, and remembers an attempt whose error the code has caught.
"""

import ipaddress
import socket
import sys
from contextlib import contextmanager, suppress

LOOKUPS = {"socket.getaddrinfo", "socket.gethostbyname", "socket.gethostbyaddr"}
TRAFFIC = {"socket.connect", "socket.sendto", "socket.sendmsg"}
guards = []  # the attempts of each active guard; an audit hook cannot be removed


def is_local(host):
    with suppress(ValueError):
        address = ipaddress.ip_address(host)
        return address.is_loopback or address.is_unspecified
    return host in (None, "", "localhost", socket.gethostname())


def is_literal(host):
    with suppress(ValueError):
        return bool(ipaddress.ip_address(host))
    return False


def refuse_other_hosts(event, arguments):
    if not guards:
        return
    if event in LOOKUPS:
        host = arguments[0].decode() if isinstance(arguments[0], bytes) else arguments[0]
        if event == "socket.getaddrinfo" and is_literal(host):
            return  # nothing is asked
    elif event in TRAFFIC and arguments[0].family in (socket.AF_INET, socket.AF_INET6) and arguments[1]:
        host = arguments[1][0]
    else:
        return
    if not is_local(host):
        guards[-1].append(f"{event} {host}")
        raise PermissionError(f"a unit test may not reach {host}")


sys.addaudithook(refuse_other_hosts)


@contextmanager
def only_loopback():
    """Refuse all other hosts; yields the list of attempts."""
    guards.append([])
    try:
        yield guards[-1]
    finally:
        guards.pop()
