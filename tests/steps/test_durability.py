"""The steps that look at the wait for the disks, and at flushes."""

import subprocess
import threading
import time
from types import SimpleNamespace
from unittest import mock

import pytest

from common.verdict import Inconclusive
from provisioning.php import read_files
from steps import durability, flushes
from tests.sabotage.layers.durability import CLOCK_FILE, WAIT_BEGINS

DRIVE = "local-lvm:vm-1-snapshot-0,size=20G"


@pytest.mark.parametrize(
    ("config", "found"),
    [
        ({"scsi0": DRIVE, "scsi1": f"{DRIVE},cache=writeback,snapshot=0", "cores": 2}, ""),
        ({"ide2": "local:iso/any.iso,media=cdrom,cache=unsafe", "description": "never cache=unsafe"}, ""),
        ({"virtio3": f"{DRIVE},cache=unsafe"}, "virtio3 to pass flushes on, found cache=unsafe"),
        ({"sata0": f"{DRIVE},snapshot=1"}, "sata0 to pass flushes on, found snapshot=1"),
        ({"args": "-set drive.drive-scsi0.cache.no-flush=on"}, "args to pass flushes on, found no-flush=on"),
        ({"args": '-blockdev {"cache":{"no-flush":true}}'}, 'args to pass flushes on, found no-flush":true'),
        ({"args": "-cpu host -snapshot"}, "args to pass flushes on, found -snapshot"),
    ],
)
def test_drive_that_ignores_flushes_fails(config, found):
    assert flushes.check_drives(config) == ([f"expected {found}"] if found else [])


@pytest.mark.parametrize(
    ("line", "found"),
    [
        ("now /dev/sda1 / ext4 rw,relatime 0 0", ""),
        ("now /dev/sr0 /media ext4 ro,nobarrier 0 0", ""),
        ("now /dev/sdb /var/lib/mysql-cluster ext4 rw,nobarrier 0 0", "/var/lib/mysql-cluster to send flushes"),
        ("boot UUID=1\t/  ext4  defaults,barrier=0", "/ to send flushes, found barrier=0 in /etc/fstab"),
        ("export /srv/site\t10.0.0.1(rw,sync,wdelay)", ""),
        ("export /srv/site\t10.0.0.1(rw,async,wdelay)", "/srv/site exported with sync, found async"),
        ("unflushed sda", "flushes of the write cache of sda"),
    ],
)
def test_guest_that_sends_no_flushes_fails(line, found):
    assert [found in failure for failure in flushes.check_guest(f"{line}\n")] == ([True] if found else [])


def test_settings_of_a_guest_are_read_as_rows():
    output = subprocess.run(["sh", "-c", flushes.READ_SETTINGS], capture_output=True, text=True, check=True).stdout
    assert any(line.split()[:3:2] == ["now", "/"] for line in output.splitlines())


@pytest.mark.parametrize(
    ("values", "found"), [({2: 0, 3: 1}, "b: expected Diskless = 0, found 1"), ({2: 0}, "b: .* found no value")]
)
def test_data_node_that_defeats_its_checkpoints_fails(values, found):
    nodes = [SimpleNamespace(name="a", id=2), SimpleNamespace(name="b", id=3)]
    ndb = SimpleNamespace(data=nodes, node_id=lambda node: node.id)
    with mock.patch.object(flushes, "read_parameter", return_value={2: 0, 3: 0}):
        flushes.data_nodes_flush(ndb, None)
    with mock.patch.object(flushes, "read_parameter", return_value=values), pytest.raises(AssertionError, match=found):
        flushes.data_nodes_flush(ndb, None)


def test_pause_tells_a_wait_from_a_sleep(monkeypatch):
    monkeypatch.setattr(durability, "PAUSE_S", 0.02)
    disk = threading.Lock()

    def wait_for_disk():
        with disk:
            pass

    def stall():
        with disk:
            time.sleep(1.5)

    waiting_s, sleeping_s = durability.measure_pauses([wait_for_disk, lambda: time.sleep(0.05)], stall)
    assert sleeping_s < 1.4 < waiting_s


def test_editors_must_pause_and_readers_must_not():
    good = durability.Pauses({"a": 8.4, "b": 8.1}, {"a": 0.7, "b": 0.6})
    durability.editors_wait(good)
    durability.readers_are_served(good)
    with pytest.raises(AssertionError, match=r"^b: expected no confirmation .* found one every 1.1 s$"):
        durability.editors_wait(durability.Pauses({"a": 8.4, "b": 1.1}, good.readers_s))
    with pytest.raises(AssertionError, match=r"^a: expected pages during the stall, found none for 8.3 s$"):
        durability.readers_are_served(durability.Pauses(good.editors_s, {"a": 8.3, "b": 0.6}))
    with pytest.raises(Inconclusive, match=r"pages took 6\.0 s too"):
        durability.readers_are_served(durability.Pauses(good.editors_s, {"a": 6.0, "b": 0.6}))


def test_mutations_find_the_wait():
    assert read_files()[CLOCK_FILE].count(WAIT_BEGINS) == 1
