"""The ARP filter of MetalLB's speaker, in the kernel of a network namespace."""

import json
import re
import shlex
import shutil
import subprocess
import sys

import pytest

from provisioning.nodes.facts import TableMissing
from provisioning.nodes.job import SPEAKER_PORT
from provisioning.nodes.speaker import TABLE, UNIT
from provisioning.nodes.texts import render
from tests.suites.process import ONLY_LOOPBACK

SPEAKER = """
import json, socket, subprocess, sys, time

subprocess.run(["nft", "--file", "-"], check=True)
card, peers = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM), socket.socket(type=socket.SOCK_DGRAM)
peers.bind(("127.0.0.1", 7946))

def passes(sender="192.0.2.100", target="192.0.2.100"):
    addresses = bytes(6) + socket.inet_aton(sender) + bytes(6) + socket.inet_aton(target)
    try:
        return bool(card.sendto(bytes.fromhex("0001080006040002") + addresses, ("lo", 0x806, 0, 0, bytes(6))))
    except OSError:
        return False

def passes_after_gossip():
    peers.sendto(b"ping", peers.getsockname())
    return passes()

json.dump({
    "alone": passes(),
    "reply to a client": passes(target="192.0.2.7"),
    "address of keepalived": passes("192.0.2.10", "192.0.2.10"),
    "joining": passes_after_gossip(),
    "joined": any(time.sleep(0.1) or passes_after_gossip() for _ in range(40)),
    "restarted": time.sleep(2) or passes(),
}, sys.stdout)
"""


@pytest.fixture(scope="module", autouse=True)
def _egress_hook():
    hook = "add table netdev t; add chain netdev t c { type filter hook egress device lo priority 0; }"
    if not shutil.which("nft") or subprocess.run([*ONLY_LOOPBACK, "nft", hook], check=False).returncode:
        pytest.skip("needs root, nftables and Linux 5.16")


@pytest.mark.parametrize("key", ["ExecStart", "ExecReload"])
@pytest.mark.parametrize(
    ("hook", "rules", "code"), [("egress", "add table netdev t", 0), ("egress", "wrong", 1), ("unknown", "wrong", 0)]
)
def test_unit_fails_on_refused_rules_unless_the_hook_is_unknown(key, hook, rules, code, tmp_path):
    file = tmp_path / "rules.nft"
    file.write_text(f"{rules}\n")
    unit = render(f"{UNIT}.service.j2", rules=file, table=TABLE).replace("hook egress", f"hook {hook}")
    command = shlex.split(re.search(f"^{key}=(.*)", unit, re.MULTILINE)[1])
    assert subprocess.run([*ONLY_LOOPBACK, *command], check=False).returncode == code


@pytest.mark.slow
@pytest.mark.parametrize("pool", ["192.0.2.100-192.0.2.110", "192.0.2.100-192.0.2.100"])
def test_speaker_announces_only_when_it_has_found_its_peers(pool):
    rules = render("speaker.nft.j2", table=TABLE, interfaces=["lo"], port=SPEAKER_PORT, pool=pool)
    output = subprocess.check_output([*ONLY_LOOPBACK, sys.executable, "-c", SPEAKER], input=rules, text=True)
    assert json.loads(output) == {
        "alone": False,
        "reply to a client": True,
        "address of keepalived": True,
        "joining": False,
        "joined": True,
        "restarted": False,
    }


@pytest.mark.parametrize("template", ["speaker.nft.j2", "page-cache.nft.j2"])
@pytest.mark.parametrize(
    ("before", "answer"),
    [
        ("nft --file rules", "no"),
        ("nft --file rules; nft flush ruleset", "yes"),
        ("rm rules", "no"),
        ("sed -i 's/hook [a-z]*/hook unknown/' rules", "no"),
    ],
    ids=["loaded", "flushed", "first build", "old kernel"],
)
def test_build_notices_flushed_rules(template, before, answer, tmp_path):
    cache = {"is_only_cache": True, "clients": []}
    rules = render(template, table=TABLE, interfaces=["lo"], port=SPEAKER_PORT, pool="192.0.2.100", **cache)
    (tmp_path / "rules").write_text(rules)
    script = f"set -e; {before}; {TableMissing().command('rules')}"
    result = subprocess.run([*ONLY_LOOPBACK, "sh", "-c", script], cwd=tmp_path, capture_output=True, check=True)
    assert (result.stdout.decode().strip(), result.stderr) == (answer, b"")
