"""Results of the mutations: detecting scenarios, undetected mutations, false alarms, scenarios that never failed."""

import random
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from common.verdict import Finding, Verdict
from tests.sabotage.features import CLAIMS, SCENARIOS, WITH_CACHE, WITH_NAS
from tests.sabotage.mutation import Mutation

SLOW_S = 30  # enough for every mutation that does not wait for a timer
RESULT = "mutation result"  # the user property of a test that holds its `MutationResult`
ACCEPTED_VERDICTS = (Verdict.PROVEN, Verdict.NOT_TESTED)


@dataclass(frozen=True)
class MutationResult:
    """The result of one mutation; times in seconds. `problem`: why it could not be applied, tested or undone."""

    mutation: Mutation
    findings: Mapping[str, Finding]
    detection_s: float = 0.0
    undo_s: float = 0.0
    problem: str = ""

    @property
    def detected(self) -> dict[str, str]:
        """Scenarios that failed as expected, with their reasons."""
        return {
            name: finding.reason
            for name, finding in self.findings.items()
            if finding.verdict is self.mutation.verdict
            and CLAIMS[name] & self.mutation.breaks
            and re.search(self.mutation.reason_pattern, finding.reason)
        }

    @property
    def undetected(self) -> tuple[str, ...]:
        """Promises that the mutation breaks although no scenario failed for them."""
        return tuple(sorted(self.mutation.breaks.difference(*(CLAIMS[name] for name in self.detected))))

    @property
    def false_alarms(self) -> dict[str, str]:
        """Scenarios that failed although the mutation breaks none of their promises, with their results."""
        return {
            name: f"{finding.verdict}: {finding.reason}"
            for name, finding in self.findings.items()
            if finding.verdict not in ACCEPTED_VERDICTS and not CLAIMS[name] & self.mutation.may_fail
        }

    @property
    def failure(self) -> str:
        """Why the test of this mutation fails; empty if it passes."""
        parts = [self.problem] if self.problem else []
        if not self.problem and self.undetected:
            results = "; ".join(f"{name}: {f.verdict} {f.reason}".strip() for name, f in self.findings.items())
            parts.append(
                f"expected {', '.join(self.undetected)} to fail with “{self.mutation.reason_pattern}”, got {results}"
            )
        parts += [f"false alarm of “{name}”: {result}" for name, result in self.false_alarms.items()]
        return "; ".join(parts)

    def to_record(self) -> dict[str, Any]:
        """Return the result as JSON data for `from_record`."""
        findings = {name: [finding.verdict, finding.reason] for name, finding in self.findings.items()}
        return {"mutation": self.mutation.name, "findings": findings, "times_s": [self.detection_s, self.undo_s]}

    @classmethod
    def from_record(cls, record: Mapping[str, Any], mutations: Iterable[Mutation]) -> "MutationResult":
        """Restore a result of an earlier run of the same commit."""
        mutation = next(mutation for mutation in mutations if mutation.name == record["mutation"])
        findings = {name: Finding(Verdict(verdict), reason) for name, (verdict, reason) in record["findings"].items()}
        return cls(mutation, findings, *record["times_s"])


def pick_unrelated_scenarios(mutation: Mutation, seed: int, count: int) -> tuple[str, ...]:
    """Pick scenarios that the mutation must not affect: it breaks none of their promises."""
    unrelated = [name for name, tags in SCENARIOS.items() if "acceptance" in tags and not tags & mutation.may_fail]
    unrelated = [name for name in unrelated if name not in CLAIMS[name]]  # without a promise, that is unknown
    unrelated = [name for name in unrelated if not CLAIMS[name] <= {"M1", "M2"}]  # these do not apply to one host
    unrelated = [name for name in unrelated if name not in WITH_CACHE | WITH_NAS]
    return tuple(random.Random(f"{seed} {mutation.name}").sample(unrelated, min(count, len(unrelated))))


def pick_mutations(mutations: Iterable[Mutation], seed: int, count: int) -> tuple[Mutation, ...]:
    """Pick `count` mutations by a seed, spread over the layers, among those that acceptance scenarios detect."""
    candidates = [mutation for mutation in mutations if not mutation.is_disruptive]
    count_by_layer: Counter[str] = Counter()
    ranked = []
    for mutation in random.Random(seed).sample(candidates, len(candidates)):
        ranked.append((count_by_layer[mutation.layer], mutation))
        count_by_layer[mutation.layer] += 1
    picked = [mutation for _, mutation in sorted(ranked, key=lambda pair: pair[0])[:count]]
    return tuple(mutation for mutation in candidates if mutation in picked)


def find_scenarios_without_failure(rows: Iterable[MutationResult]) -> tuple[str, ...]:
    """Return scenarios that failed for no mutation: they assert nothing useful, or a mutation is missing.

    Drills are left out: `test_records` covers them with mutations of their records. So are the scenarios of the
    page cache: `tests/steps/test_page_cache_steps.py` gives them caches with wrong rules. That of the NAS has
    its mutations in `tests/target/test_shop_on_nas.py`.
    """
    failed = {name for row in rows for name in row.detected} | WITH_CACHE | WITH_NAS
    return tuple(name for name, tags in SCENARIOS.items() if name not in failed and "drill" not in tags)


def format_row(row: MutationResult) -> str:
    """Return one line of the matrix."""
    sign, detected = "!" if row.failure else "+", "; ".join(row.detected) or "NOT DETECTED"
    times = f"{row.detection_s:4.0f} s {row.undo_s:4.0f} s"
    promises = ", ".join(sorted(row.mutation.breaks))
    return f"{sign} {row.mutation.layer:<13} {row.mutation.name:<44} {times}  {promises}: {detected}"


def format_matrix(rows: Sequence[MutationResult]) -> list[str]:
    """Return the matrix: one line for each mutation, then the failures, then scenarios that never failed."""
    detected = sum(not row.undetected and not row.problem for row in rows)
    false_alarms = sum(len(row.false_alarms) for row in rows)
    without_failure = find_scenarios_without_failure(rows)
    slow = sorted((row for row in rows if row.detection_s > SLOW_S), key=lambda row: -row.detection_s)
    minutes = sum(row.detection_s + row.undo_s for row in rows) / 60
    return [
        *map(format_row, rows),
        f"{detected} of {len(rows)} mutations detected, {false_alarms} false alarms, in {minutes:.0f} min",
        f"{len(slow)} of {len(rows)} took more than {SLOW_S} s to detect; expected only where a timer must expire:",
        *(f"  {row.mutation.name}: {row.detection_s:.0f} s" for row in slow),
        *(f"! {row.mutation.name}: {row.failure}" for row in rows if row.failure),
        f"{len(without_failure)} of {len(SCENARIOS)} scenarios failed for none of these mutations:",
        *(f"  {name}" for name in without_failure),
    ]
