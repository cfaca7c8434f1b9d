"""A new machine proves that it is the one that the build created, before it gets a password."""

import os
import subprocess
from pathlib import Path
from unittest import mock

import pytest

from common.errors import ActionFailed
from environments.load import find_environment, load_environment
from provisioning.target.host_proof import HostProofs

LAB = load_environment(find_environment("lab"))
MACHINE = LAB.machines[0]


class ProvingHost:
    """The host at a machine's address; `shadow` is the password hash of its user."""

    environment = LAB

    def __init__(self, folder: Path, shadow: str) -> None:
        self.forget = mock.Mock()
        self._path = f"{folder}:{os.environ['PATH']}"
        (folder / "getent").write_text(f"#!/bin/sh\necho '{LAB.ssh.user}:{shadow}:19000:0:99999:7:::'\n")
        (folder / "getent").chmod(0o755)

    def check(self, _: object, script: str) -> str:
        result = subprocess.run(
            ["sh", "-c", script], env={"PATH": self._path}, capture_output=True, text=True, check=True
        )
        return result.stdout


def test_new_machine_proves_its_identity_once(tmp_path: Path) -> None:
    proofs = HostProofs(tmp_path / "proofs")
    assert not proofs.is_pending(MACHINE)
    shadow = proofs.create_hash(MACHINE)
    assert proofs.is_pending(MACHINE)
    assert proofs.create_hash(MACHINE) == shadow, "an interrupted build continues with the same hash"
    proofs.check(ProvingHost(tmp_path, shadow), MACHINE)  # type: ignore[arg-type]
    assert not proofs.is_pending(MACHINE)


def test_unknown_host_gets_no_password(tmp_path: Path) -> None:
    proofs = HostProofs(tmp_path / "proofs")
    proofs.create_hash(MACHINE)
    host = ProvingHost(tmp_path, "*")
    with pytest.raises(ActionFailed, match=r"is not the new machine srvk8s-master01.*it got no password"):
        proofs.check(host, MACHINE)  # type: ignore[arg-type]
    host.forget.assert_called_once_with(MACHINE)
    assert proofs.is_pending(MACHINE), "the next build checks again"


def test_password_hash_is_accepted_by_proxmox_ve_and_cloud_init(tmp_path: Path) -> None:
    shadow = HostProofs(tmp_path).create_hash(MACHINE)
    assert (shadow[:3], len(shadow)) == ("$6$", 3 + 16 + 1 + 86)
    assert (tmp_path / str(MACHINE.vmid)).stat().st_mode & 0o77 == 0
