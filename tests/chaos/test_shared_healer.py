"""One healer for several drills."""

import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from chaos.faults import healer
from chaos.faults.healer import SharedHealer
from chaos.faults.journal import Journal
from chaos.faults.kinds import PendingHeal
from clients.local_state import State
from tests.chaos.test_chaos_fault import create_programs


@pytest.fixture
def shared(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SharedHealer]:
    """Its processes write their command to the file `commands`."""
    create_programs(tmp_path, listener=f"exec head -n 1 >> {tmp_path}/commands")
    monkeypatch.setattr(healer, "sys", SimpleNamespace(executable=f"{tmp_path}/listener", stderr=sys.stderr))
    with closing(SharedHealer()) as shared:
        yield shared


def test_drills_without_pending_faults_share_one_healer(shared: SharedHealer, tmp_path: Path) -> None:
    for _ in range(3):
        with shared.guard(State(tmp_path), "lab") as process:
            assert process.poll() is None
    shared.close()
    assert (tmp_path / "commands").read_text() == healer.DONE


def test_pending_fault_is_healed_at_the_end_of_its_drill(shared: SharedHealer, tmp_path: Path) -> None:
    state = State(tmp_path)
    with shared.guard(state, "lab"):
        Journal(state.journal_file).add([PendingHeal("power cut", 111)])
    assert (tmp_path / "commands").read_text() == healer.HEAL


def test_interrupted_drill_ends_its_healer(shared: SharedHealer, tmp_path: Path) -> None:
    with pytest.raises(KeyboardInterrupt), shared.guard(State(tmp_path), "lab") as process:
        raise KeyboardInterrupt
    assert process.poll() == 0


def test_healer_that_died_is_replaced(shared: SharedHealer, tmp_path: Path) -> None:
    with shared.guard(State(tmp_path), "lab") as first:
        first.kill()
        first.wait()
    with shared.guard(State(tmp_path), "lab") as second:
        assert second.poll() is None
