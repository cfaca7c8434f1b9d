"""Judges the latest record of each drill in out/ again: `python -m tests.suites.records`. No verdict may change."""

import sys
from pathlib import Path

import typer

from certificate.output.evidence import OUT
from chaos.evaluation.drill import evaluate_record
from chaos.record.history import FILE, History
from results.drill_verdict import DrillVerdict


def find_latest_records(out: Path) -> dict[Path, DrillVerdict]:
    """The folder of each environment's latest run of each drill, with the verdict that the run got."""
    runs = [
        (file.parent, DrillVerdict.read(file)) for file in out.rglob("verdict.json") if file.with_name(FILE).exists()
    ]
    runs.sort(key=lambda run: run[1].began)
    return dict({(stored.environment, stored.drill): (folder, stored) for folder, stored in runs}.values())


def main(out: Path) -> int:
    records, differences = find_latest_records(out), 0
    for folder, stored in records.items():
        finding = evaluate_record(History.read(folder)).finding
        if finding.verdict is not stored.verdict:
            differences += 1
            typer.echo(f"{folder}: was {stored.verdict}, and is now {finding.verdict}: {finding.reason}")
    if not records:
        typer.echo(f"{out} has no record of a drill. Run the part drills first.")
        return 1
    typer.echo(f"Of {len(records)} records, {differences} got another verdict.")
    return int(bool(differences))


if __name__ == "__main__":
    sys.exit(main(OUT))
