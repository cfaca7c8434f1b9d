"""No figure of the later side can become much worse or vanish, and no file be damaged, with the exit code 0."""

import copy
import random
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from certificate.history.figures import FRONT_PAGE, RECOVERY_TIME
from certificate.history.noise import RATE
from haproof.compare.command import EXIT
from haproof.compare.comparison import compare_runs
from haproof.compare.folders import find_runs
from haproof.compare.runs import RunsUnreadable
from load.capacity import report as capacity_report
from load.capacity.result import WORKER_DOWN
from load.results import report as load_report
from tests.compare.results import (
    SITE,
    USUAL,
    create_search,
    write_capacity,
    write_certificate,
    write_kept_drill,
    write_load_test,
)
from tests.support.drill_records import Loss

pytestmark = pytest.mark.slow
SEEDS = range(5)
COUNTS = {"front page": 300, "asset": 900, "search": 30}


def draw_times_s(rng, counts=COUNTS, factor=1.0):
    """Lognormal, in a run that is about a tenth faster or slower as a whole."""
    speed = factor * rng.lognormvariate(0, 0.1)
    return {name: [speed * rng.lognormvariate(-2.5, 0.5) for _ in range(count)] for name, count in counts.items()}


def write_reported_load_test(folder):
    load_report.write(write_load_test(folder, draw_times_s(random.Random(0)), objective={}))


def write_reported_capacity(folder):
    capacity_report.write(write_capacity(folder, create_search(40), create_search(25, condition=WORKER_DOWN)))


WRITERS = {
    "certificate": write_certificate,
    "drill": write_kept_drill,
    "load test": write_reported_load_test,
    "capacity test": write_reported_capacity,
}


@pytest.fixture(scope="module")
def results(tmp_path_factory):
    folder = tmp_path_factory.mktemp("results")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_DATA_HOME", str(folder / "data"))
        for kind, write in WRITERS.items():
            write(folder / kind)
    return folder


def get_code(before, after):
    return EXIT[compare_runs(before, after).result]


def read_code(before, folder):
    try:
        return get_code(before, find_runs(folder))
    except RunsUnreadable:
        return 2


@pytest.mark.parametrize("kind", WRITERS)
def test_figure_that_is_much_worse_or_missing_never_passes(results, kind):
    (run,) = find_runs(results / kind)
    for rng in map(random.Random, SEEDS):
        before, count = [run] * rng.randint(1, 4), rng.randint(1, 4)
        assert get_code(before, [run] * count) == 0
        for name, figure in run.figures.items():
            worse, without = (replace(run, figures=copy.copy(run.figures)) for _ in range(2))
            factor = rng.uniform(4, 40)
            value = figure.value / factor if name.endswith(RATE) else factor * figure.value + 65
            worse.figures[name] = replace(figure, value=value)
            del without.figures[name]
            assert get_code(before, [worse] * count) in (1, 3), name
            assert get_code(before, [without] * count) == 3, name
            assert get_code(before, [without, *[run] * count]) == 3, name


def write_worse(kind, folder, rng):
    """The same as WRITERS, but with one measurement that is much worse."""
    factor = rng.uniform(4, 8)
    losses = rng.choice([(Loss(SITE, 0.2, 20 * factor, (1, 3)),), (*USUAL, Loss(("write/post",), 0.2, 20 * factor))])
    if kind == "certificate":
        figures = {FRONT_PAGE: 50.0, RECOVERY_TIME: 90.0}
        name = rng.choice([*figures, ""])
        write_certificate(folder, USUAL if name else losses, figures=figures | ({name: factor * 90} if name else {}))
    elif kind == "drill":
        write_kept_drill(folder, losses)
    elif kind == "load test":
        name, times_s = rng.choice([*COUNTS]), draw_times_s(random.Random(0))
        slower = {name: [factor * took_s for took_s in times_s[name]]}
        changes = rng.choice([(times_s | slower, {}), (times_s, {name: COUNTS[name] // 4})])
        write_load_test(folder, *changes, objective={})
    else:
        rates = rng.choice([(40 / factor, 25), (40, 25 / factor)])
        write_capacity(folder, create_search(rates[0]), create_search(rates[1], condition=WORKER_DOWN))


@pytest.mark.usefixtures("in_tmp_path")
@pytest.mark.parametrize("kind", WRITERS)
def test_measurement_that_is_much_worse_never_passes(results, kind):
    for seed in SEEDS:
        write_worse(kind, folder := Path(str(seed)), random.Random(seed))
        assert read_code(find_runs(results / kind), folder) in (1, 3), seed


def list_damage(content, rng):
    """Emptied, cut, with zeros as after a power cut, with another digit, and without a line."""
    at, lines = rng.randrange(len(content) - 2), content.splitlines(keepends=True)
    yield from (b"", content[:at], content[:at] + bytes(64) + content[at + 64 :])
    if digits := [index for index, byte in enumerate(content[:20_000]) if byte in b"12345678"]:
        at = rng.choice(digits)
        yield content[:at] + b"9" + content[at + 1 :]
    del lines[rng.randrange(len(lines))]
    yield b"".join(lines)


@pytest.mark.parametrize("kind", ["certificate", "drill"])
def test_damaged_file_never_passes(results, kind, tmp_path):
    before, rng = find_runs(results / kind), random.Random(kind)
    for name in "12":
        shutil.copytree(results / kind, tmp_path / name)
    assert read_code(before, tmp_path) == 0
    for file in sorted(one for one in (tmp_path / "2").rglob("*") if one.is_file()):
        content = file.read_bytes()
        # The files that have the digests have none of their own. No figure comes from them.
        has_digests = file.name in ("setup.json", "report.json")
        for damaged in list(list_damage(content, rng))[: 3 if has_digests else None]:
            file.write_bytes(damaged)
            assert read_code(before, tmp_path) in (2, 3), (file, damaged[-200:])
        file.unlink()
        # A drill is whole without these: its record gives the verdict, and only `chaos run` keeps a setup.
        is_optional = kind == "drill" and file.name in ("verdict.json", "setup.json")
        assert read_code(before, tmp_path) in ((0,) if is_optional else (2, 3)), file
        file.write_bytes(content)


def test_unchanged_load_tests_are_rarely_flagged(tmp_path):
    runs = []
    for seed, rng in enumerate(map(random.Random, range(12))):
        counts = {"front page": 300, "post": 300, "search": rng.randint(20, 40), "comment": rng.randint(0, 5)}
        failing = {name: sum(rng.random() < 0.002 for _ in range(count)) for name, count in counts.items()}
        runs += find_runs(write_load_test(tmp_path / str(seed), draw_times_s(rng, counts), failing, objective={}))
    for count in (1, 3):
        sets = (random.Random(seed).sample(runs, 2 * count) for seed in range(100))
        assert sum(get_code(one[:count], one[count:]) != 0 for one in sets) <= 5
