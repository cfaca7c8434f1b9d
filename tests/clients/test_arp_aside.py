"""Asking for the owners of an address must not change where this computer sends its requests."""

import os
import subprocess
import sys

import pytest

# The runner has a wrong MAC address for its neighbour, as after an announcement that it has missed.
SCRIPT = """
ip link add here type veth peer name there && ip address add 192.0.2.1/24 dev here && ip link set here up
unshare --net sleep 60 & other=$!
trap 'kill $other' EXIT
until [ "$(readlink /proc/$other/ns/net)" != "$(readlink /proc/self/ns/net)" ]; do :; done
ip link set there address 02:00:00:00:00:02 netns $other
nsenter -t $other -n sh -c 'ip address add 192.0.2.2/24 dev there && ip link set there up'
echo 0 > /proc/sys/net/ipv4/neigh/here/locktime
ip neighbour replace 192.0.2.2 lladdr 02:00:00:00:00:99 dev here nud stale
"$0" -c "$1"
ip neighbour show 192.0.2.2
"""
ASK = "from clients.arp import *; print(*find_owners(IPv4Address('192.0.2.2'), None, ()))"


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="needs network namespaces")
def test_owner_is_heard_and_the_neighbour_table_stays():
    command = ["unshare", "--net", "sh", "-ec", SCRIPT, sys.executable, ASK]
    heard, entry = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    assert (heard, "02:00:00:00:00:99" in entry) == ("02:00:00:00:00:02", True)
