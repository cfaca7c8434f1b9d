"""The history: the results of all runs in one SQLite file. New runs are compared with it."""

import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict, dataclass
from datetime import datetime
from pathlib import Path

from certificate.history.figures import RECOVERY_POINT
from certificate.history.growth import WINDOW, Point, warn_of_shortage
from certificate.history.trend import EARLIER_RUNS_MIN, compare_figures
from certificate.record import EarlierResult, Notice, PromiseRecord, Record, ScenarioRecord, SlowerFigure
from certificate.verdict import DRILL, TESTED
from clients.local_state import base
from common.formats import FORMAT, explain_newer
from common.verdict import Verdict

SCHEMA = """
CREATE TABLE IF NOT EXISTS run (
    id INTEGER PRIMARY KEY, environment TEXT NOT NULL, sha256 TEXT NOT NULL, began TEXT NOT NULL,
    software TEXT NOT NULL, outcome TEXT NOT NULL, folder TEXT NOT NULL UNIQUE);
CREATE TABLE IF NOT EXISTS promise (
    run INTEGER NOT NULL REFERENCES run (id), id TEXT NOT NULL, verdict TEXT NOT NULL, PRIMARY KEY (run, id));
CREATE TABLE IF NOT EXISTS figure (
    run INTEGER NOT NULL REFERENCES run (id), name TEXT NOT NULL, value REAL NOT NULL, PRIMARY KEY (run, name));
CREATE TABLE IF NOT EXISTS tested (
    environment TEXT NOT NULL, name TEXT NOT NULL, began TEXT NOT NULL, verdict TEXT NOT NULL,
    PRIMARY KEY (environment, name, began));
CREATE TABLE IF NOT EXISTS usage (
    run INTEGER NOT NULL REFERENCES run (id), name TEXT NOT NULL, share REAL NOT NULL, PRIMARY KEY (run, name));
CREATE TABLE IF NOT EXISTS drill_figure (
    environment TEXT NOT NULL, sha256 TEXT NOT NULL, began TEXT NOT NULL, name TEXT NOT NULL, value REAL NOT NULL,
    PRIMARY KEY (environment, name, began));
"""
BUSY_TIMEOUT_S = 30
EARLIER_RUNS_MAX = 10  # of other versions of the file


@dataclass(frozen=True)
class HistoryRun:
    """One run: verdicts by promise, and figures by name."""

    began: str
    outcome: str
    sha256: str
    promises: dict[str, str]
    figures: dict[str, float]


class Archive:
    """The open file. All changes until it is closed are one transaction: an error undoes them."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        (version,) = connection.execute("PRAGMA user_version").fetchone()
        if why := explain_newer(version):
            raise OSError(f"the history of runs cannot be read: {why}")
        connection.executescript(SCHEMA)
        if version != FORMAT:
            connection.execute(f"PRAGMA user_version = {FORMAT}")

    @classmethod
    @contextmanager
    def at(cls, file: Path) -> Iterator["Archive"]:
        """Open the history in `file`, and create it if it is missing; raises OSError if it cannot be used."""
        try:
            file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            with suppress(OSError):  # SQLite names the cause
                file.touch(0o600)
                file.chmod(0o600)
            with closing(sqlite3.connect(file, timeout=BUSY_TIMEOUT_S)) as connection, connection:
                yield cls(connection)
        except sqlite3.Error as error:
            raise OSError(f"{file} cannot be used as the history: {error}; move it away to start a new one") from error

    @classmethod
    @contextmanager
    def of_user(cls) -> Iterator["Archive"]:
        """The user's own history, in the XDG state folder."""
        with cls.at(base() / "history.sqlite") as archive:
            yield archive

    def compare_with_earlier(self, record: Record) -> Record:
        """The record, with its changes since earlier runs of the environment."""
        (count,) = self._connection.execute(
            "SELECT COUNT(*) FROM run WHERE environment = ?", (record.environment,)
        ).fetchone()
        compared, slower = self.find_slower(record.environment, record.sha256, record.figures)
        return record.model_copy(
            update={
                "compared_with": count,
                "figures_compared": compared,
                "slower": slower,
                "warnings": (*record.warnings, *self._list_shortages(record)),
                "changes": tuple(self._changes(record)),
                "promises": tuple(self._with_date(record, row) for row in record.promises),
                "scenarios": tuple(self._with_earlier(record, scenario) for scenario in record.scenarios),
            }
        )

    def find_slower(
        self, environment: str, sha256: str, figures: Mapping[str, float]
    ) -> tuple[int, tuple[SlowerFigure, ...]]:
        """How many figures of a run have enough earlier values, of certificates and of drills, and the slower ones."""
        rows = self._connection.execute(
            "SELECT name, sha256, value, began FROM figure JOIN run ON run = id WHERE environment = :environment"
            " UNION ALL SELECT name, sha256, value, began FROM drill_figure WHERE environment = :environment"
            " ORDER BY began",
            {"environment": environment},
        )
        stored: dict[str, list[tuple[str, float]]] = {}
        for name, digest, value, _ in rows:
            stored.setdefault(name, []).append((digest, value))
        # The age of a backup depends on the time of the run, not on the target.
        earlier = {name: select_usual(stored.get(name, []), sha256) for name in figures if name != RECOVERY_POINT}
        effects = compare_figures(figures, {name: [value for _, value in same] for name, same in earlier.items()})
        return len(effects), tuple(
            SlowerFigure(name=name, value=figures[name], since_edit=earlier[name][-1][0] != sha256, **asdict(effect))
            for name, effect in effects.items()
            if effect.is_worse
        )

    def add_drill(self, environment: str, sha256: str, began: str, figures: Mapping[str, float]) -> None:
        """Store the figures of a drill that no certificate has; `began` is in ISO 8601."""
        rows = [(environment, sha256, began, *pair) for pair in figures.items()]
        self._connection.executemany("INSERT OR REPLACE INTO drill_figure VALUES (?, ?, ?, ?, ?)", rows)

    def _list_shortages(self, record: Record) -> Iterator[Notice]:
        """With the measurements of all recent runs of the environment: an edit of its file frees no disk."""
        rows = self._connection.execute(
            "SELECT name, began, share FROM usage JOIN run ON run = id WHERE environment = ? AND began >= ?"
            " ORDER BY began",
            (record.environment, (record.began - WINDOW).isoformat(timespec="seconds")),
        )
        earlier: dict[str, list[Point]] = {}
        for name, began, share in rows:
            earlier.setdefault(name, []).append((datetime.fromisoformat(began), share))
        for usage in record.usage:
            if notice := warn_of_shortage(usage, record.began, earlier.get(usage.name, ())):
                yield notice

    def get_last_result(self, environment: str, name: str) -> EarlierResult | None:
        """The last run that tested `name`: a promise's id, a scenario's name or a drill's description."""
        row = self._connection.execute(
            "SELECT began, verdict FROM tested WHERE environment = ? AND name = ? ORDER BY began DESC LIMIT 1",
            (environment, name),
        ).fetchone()
        return EarlierResult(began=datetime.fromisoformat(row[0]), verdict=Verdict(row[1])) if row else None

    def store_verdicts(self, environment: str, began: datetime, verdicts: Mapping[str, Verdict]) -> None:
        """Store when promises, scenarios or drills were tested, and with which verdict."""
        rows = [
            (environment, name, began.isoformat(timespec="seconds"), str(verdict))
            for name, verdict in verdicts.items()
            if verdict in TESTED
        ]
        self._connection.executemany("INSERT OR REPLACE INTO tested VALUES (?, ?, ?, ?)", rows)

    def _changes(self, record: Record) -> Iterator[str]:
        """Verdicts of this run that differ from the last run that tested the same."""
        for name, verdict in _list_verdicts(record).items():
            earlier = self.get_last_result(record.environment, name)
            if verdict in TESTED and earlier and earlier.verdict is not verdict:
                yield f"changed since {earlier.began:%Y-%m-%d}: {name} was {earlier.verdict}, is {verdict}"

    def _with_date(self, record: Record, row: PromiseRecord) -> PromiseRecord:
        earlier = self.get_last_result(record.environment, row.promise.id)
        date = record.began if row.verdict in TESTED else earlier.began if earlier else None
        return row.model_copy(update={"tested": date})

    def _with_earlier(self, record: Record, scenario: ScenarioRecord) -> ScenarioRecord:
        """Add the last result of a drill that this run left out.

        `haproof chaos run` stores its result by the drill's description, which is a step of the scenario.
        """
        if DRILL not in scenario.tags or scenario.verdict is not Verdict.NOT_TESTED:
            return scenario
        runs = [self.get_last_result(record.environment, name) for name in (scenario.name, *scenario.steps)]
        latest = max((run for run in runs if run), key=lambda run: run.began, default=None)
        return scenario.model_copy(update={"earlier": latest})

    def add(self, folder: Path, record: Record) -> None:
        """Store a run."""
        run_id = self._connection.execute(
            "INSERT INTO run (environment, sha256, began, software, outcome, folder) VALUES (?, ?, ?, ?, ?, ?)",
            (
                record.environment,
                record.sha256,
                record.began.isoformat(timespec="seconds"),
                record.software.commit,
                str(record.outcome),
                str(folder.resolve()),
            ),
        ).lastrowid
        self.store_verdicts(record.environment, record.began, _list_verdicts(record))
        self._connection.executemany(
            "INSERT INTO promise VALUES (?, ?, ?)",
            [(run_id, row.promise.id, str(row.verdict)) for row in record.promises],
        )
        self._connection.executemany(
            "INSERT INTO figure VALUES (?, ?, ?)", [(run_id, *pair) for pair in record.figures.items()]
        )
        self._connection.executemany(
            "INSERT INTO usage VALUES (?, ?, ?)", [(run_id, usage.name, usage.share) for usage in record.usage]
        )

    def runs(self, environment: str, last: int) -> list[HistoryRun]:
        """The last runs of an environment, in the order of their time."""
        rows = self._connection.execute(
            "SELECT id, began, outcome, sha256 FROM run WHERE environment = ? ORDER BY began DESC LIMIT ?",
            (environment, last),
        ).fetchall()
        return [
            HistoryRun(
                began=row[0],
                outcome=row[1],
                sha256=row[2],
                promises={
                    name: Verdict(verdict)
                    for name, verdict in self._connection.execute(
                        "SELECT id, verdict FROM promise WHERE run = ?", (run_id,)
                    )
                },
                figures=dict(self._connection.execute("SELECT name, value FROM figure WHERE run = ?", (run_id,))),
            )
            for run_id, *row in reversed(rows)
        ]


def select_usual(earlier: Sequence[tuple[str, float]], sha256: str) -> Sequence[tuple[str, float]]:
    """Of a figure's values, each with the digest of its file and the oldest first, those that count for a new run.

    These are the values of its own file. While they are too few, they are the latest of earlier versions of the file.
    """
    same, others = [one for one in earlier if one[0] == sha256], [one for one in earlier if one[0] != sha256]
    if len(same) >= EARLIER_RUNS_MIN:
        return same
    return others[-EARLIER_RUNS_MAX:] if len(others) >= EARLIER_RUNS_MIN else earlier


def _list_verdicts(record: Record) -> dict[str, Verdict]:
    """The verdicts of all promises by id, and of all scenarios by name."""
    promises = {row.promise.id: row.verdict for row in record.promises}
    return promises | {scenario.name: scenario.verdict for scenario in record.scenarios}
