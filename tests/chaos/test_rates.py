"""The rates of probes and editors start low on a computer that also runs the target."""

import subprocess
from types import SimpleNamespace

import pytest

from chaos.record import rates, services
from chaos.record.rates import Rates, choose_rates
from clients.ssh import Unreachable
from environments.load import find_environment, load_environment
from results.tolerances import STEADY_S


def run_here(_, script):
    return subprocess.run(script, shell=True, capture_output=True, text=True, check=True)


def run_elsewhere(*_):
    return SimpleNamespace(stdout="ctxt 7\n")


def run_nowhere(machine, script):
    raise Unreachable("no route", machine=machine.name, command=script)


@pytest.mark.parametrize(
    ("line", "run", "cores", "lowest", "expected"),
    [
        ("", run_here, 8, False, (20, 5, 2.5)),
        ("", run_here, 3, False, (10, 5, 2.5)),
        ("", run_here, 2, False, (5, 5, 2.5)),
        ("", run_here, 1, False, (5, 5, 2.5)),
        ("", run_here, 8, True, (2.5, 2.5, 2.5)),
        ("chaos.probes_per_second = 20", run_here, 2, True, (20, None, 0.0)),
        ("chaos.probes_per_second = 7", run_here, 8, False, (7, None, 0.0)),
        ("", run_elsewhere, 2, False, (20, None, 0.0)),
        ("", run_nowhere, 2, False, (20, None, 0.0)),
    ],
)
def test_load_decides_unless_file_does_or_target_has_own_hardware(
    tmp_path, monkeypatch, line, run, cores, lowest, expected
):
    (file := tmp_path / "site.toml").write_text(f'name = "site"\nextends = ["lab"]\n{line}\n')
    monkeypatch.setattr(rates.os, "cpu_count", lambda: cores)
    session = SimpleNamespace(environment=load_environment(file), shell=SimpleNamespace(run=run))
    chosen = choose_rates(session, lowest=lowest)
    assert (chosen.probes_per_second, chosen.pace and chosen.pace.start, chosen.editor_interval_s) == expected
    assert bool(chosen.reason) is (run is run_here and "probes" not in line)


def test_slower_editors_still_write_twice_in_the_steady_phase(monkeypatch):
    monkeypatch.setattr("environments.secret.SecretRef.reveal", lambda _: "secret")
    environment, data = load_environment(find_environment("lab")), SimpleNamespace(table="rows", prefix="p-")
    usual, coarse = (services.plan_writes(environment, data, 0, one) for one in (None, Rates.on_shared_computer(2)))
    assert [one.interval_s for one in usual.writers] == [0.1, 1.5, 2.0]
    assert [one.interval_s for one in coarse.writers] == [0.1, 2.5, 2.5]
    assert all(2 * one.interval_s < STEADY_S for one in coarse.writers)


@pytest.mark.parametrize(("run", "expected"), [(run_here, (6.0, 36.0)), (run_elsewhere, (0.0, 6.0))])
def test_test_shop_on_this_computer_gets_fewer_pages_and_orders(tmp_path, run, expected):
    (file := tmp_path / "site.toml").write_text('name = "site"\nextends = ["lab"]\nwordpress.test_shop = true\n')
    chosen = choose_rates(SimpleNamespace(environment=load_environment(file), shell=SimpleNamespace(run=run)))
    assert (chosen.page_interval_s, chosen.order_interval_s) == expected
    assert ("a page every 6 s, an order every 12 s, and a post every 9 s" in chosen.reason) is (run is run_here)
