"""The rates of probes and editors follow the reserve of a computer that also runs the target."""

import subprocess
from types import SimpleNamespace

import pytest

from certificate.tolerances import STEADY_S
from chaos.record import rates, services
from chaos.record.pressure import Reading
from chaos.record.rates import Rates, choose_rates
from environments.load import find_environment, load_environment
from provisioning.clients.ssh import Unreachable

SHOP = "wordpress.test_shop = true"


def run_here(_, script):
    return subprocess.run(script, shell=True, capture_output=True, text=True, check=True)


def run_elsewhere(*_):
    return SimpleNamespace(stdout="ctxt 7\n")


def run_nowhere(machine, script):
    raise Unreachable("no route", machine=machine.name, command=script)


@pytest.mark.parametrize(
    ("line", "run", "reserve", "expected"),
    [
        ("", run_here, 6.0, (20, 0.0)),
        ("", run_here, 1.5, (10, 0.0)),
        ("", run_here, 0.5, (5, 2.5)),
        ("", run_here, 0.0, (5, 2.5)),
        (SHOP, run_here, 9.0, (20, 0.0)),
        (SHOP, run_here, 6.0, (10, 2.5)),
        (SHOP, run_here, 2.0, (5, 2.5)),
        (SHOP, run_elsewhere, 2.0, (20, 0.0)),
        ("chaos.probes_per_second = 20", run_here, 0.5, (20, 0.0)),
        ("chaos.probes_per_second = 7", run_here, 6.0, (7, 0.0)),
        ("", run_elsewhere, 0.5, (20, 0.0)),
        ("", run_nowhere, 0.5, (20, 0.0)),
    ],
)
def test_reserve_decides_unless_file_does_or_target_has_own_hardware(
    tmp_path, monkeypatch, line, run, reserve, expected
):
    (file := tmp_path / "site.toml").write_text(f'name = "site"\nextends = ["lab"]\n{line}\n')
    monkeypatch.setattr(rates, "measure_reserve", lambda: reserve)
    chosen = choose_rates(SimpleNamespace(environment=load_environment(file), shell=SimpleNamespace(run=run)))
    assert (chosen.probes_per_second, chosen.editor_interval_s) == expected
    assert bool(chosen.reason) is (run is run_here and "probes" not in line)


def test_reserve_counts_idle_cores_at_their_speed_and_ignores_a_short_task(monkeypatch):
    idle = [ticks for share in (40, 0, 40, 40, 100) for ticks in ((0, 0), (100, share))]
    readings = (Reading(at, {"ticks": ticks, "idle": share}) for at, (ticks, share) in enumerate(idle))
    monkeypatch.setattr(rates, "read_this_computer", lambda: next(readings))
    monkeypatch.setattr(rates, "measure_core_speed", lambda: 0.5)
    monkeypatch.setattr(rates, "SAMPLE_INTERVAL_S", 0)
    monkeypatch.setattr(rates.os, "cpu_count", lambda: 4)
    assert rates.measure_reserve() == pytest.approx(0.8)


def test_slower_editors_still_write_twice_in_the_steady_phase(monkeypatch):
    monkeypatch.setattr("environments.secret.SecretRef.reveal", lambda _: "secret")
    environment, data = load_environment(find_environment("lab")), SimpleNamespace(table="rows", prefix="p-")
    usual, coarse = (services.plan_writes(environment, data, 0, Rates.within(reserve)) for reserve in (2, 0.5))
    assert [one.interval_s for one in usual.writers] == [0.1, 1.5, 2.0]
    assert [one.interval_s for one in coarse.writers] == [0.1, 2.5, 2.5]
    assert all(2 * one.interval_s < STEADY_S for one in coarse.writers)
