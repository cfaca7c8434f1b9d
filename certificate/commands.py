"""The work of `haproof certificate verify` and `judge`."""

import json
from datetime import UTC, datetime
from pathlib import Path

import typer

from certificate.record import Record
from certificate.verdict import Outcome
from common.duration import parse_duration_s
from common.formats import FORMAT
from common.text import fill

CHANGED, UNKNOWN_KEY = 1, 3  # exit codes
CLOCK_SKEW_S = 300


def verify(folder: Path, env: str, max_age: str, key: list[Path] | None, *, as_json: bool) -> None:
    """Check a certificate; `max_age` is in hours or minutes, such as 36h. Raises BadParameter for another."""
    from certificate.output import attestation  # noqa: PLC0415 - `judge` needs no cryptography

    try:
        age_max_s = parse_duration_s(max_age) if max_age else None
    except ValueError as error:
        raise typer.BadParameter("expected hours, minutes or both, such as 36h", param_hint="--max-age") from error
    verification = attestation.verify(folder, key or attestation.known_keys())
    record = None if verification.differences else Record.read(folder)
    if record is None:
        typer.echo("\n".join(verification.differences), err=True)
        raise typer.Exit(CHANGED)
    if as_json:
        values = record.model_dump(mode="json", include={"environment", "began", "ended", "outcome", "emulated"})
        typer.echo(json.dumps({"format": FORMAT, **values, "key": verification.key_id, "known": verification.known}))
    else:
        _print_summary(record, f"{verification.key_id} ({'' if verification.known else 'un'}known key)")
    _warn_about_rules(record)
    if not verification.known:
        typer.echo(
            "The key is unknown, so anybody may have signed this. Ask the owner of the environment for the ID of their "
            f"key. If it is the one above, pin the key: copy {folder / attestation.PUBLIC_KEY} to "
            f"{attestation.pinned_keys()}/NAME.pem",
            err=True,
        )
        raise typer.Exit(UNKNOWN_KEY)
    if (env or max_age) and (mismatches := _mismatches(record, env, age_max_s)):
        typer.echo("\n".join(mismatches), err=True)
        raise typer.Exit(CHANGED)


def _print_summary(record: Record, signer: str) -> None:
    for name, value in {
        "environment": record.environment,
        "run": f"{record.began:%Y-%m-%d %H:%M} to {record.ended:%Y-%m-%d %H:%M} UTC",
        "verdict": record.verdict_line,
        "emulated": " ".join(record.emulated) or "nothing",
        "signed by": f"{signer}, no file changed since",
    }.items():
        # The signer may have put line breaks or terminal commands there.
        typer.echo(f"{name:<13}{''.join(letter if letter.isprintable() else '?' for letter in value)}")


def _warn_about_rules(record: Record) -> None:
    if record.rules.warning:
        typer.echo(fill(f"Warning: {record.rules.warning}"), err=True)


def _mismatches(record: Record, env: str, age_max_s: float | None) -> list[str]:
    """Why the gate of --env or --max-age refuses the run, one message each."""
    age_s = (datetime.now(UTC) - record.ended).total_seconds()
    mismatches = []
    if env:
        from certificate.history.command import find_name  # noqa: PLC0415 - only --env needs the model of environments

        if record.environment != (environment := find_name(env)):
            mismatches.append(f"--env: this certificate is for {record.environment}, not for {environment}")
    if age_max_s is not None and age_s > age_max_s:
        mismatches.append(f"--max-age: the run ended {age_s / 3600:.1f} h ago, {age_max_s / 3600:g} h allowed")
    if age_max_s is not None and age_s < -CLOCK_SKEW_S:
        mismatches.append("--max-age: the run ended in the future; check the clock of this machine")
    # The outcome ignores scenarios without a promise, and by earlier rules also some drills.
    if record.outcome in (Outcome.NOT_CERTIFIED, Outcome.INCONCLUSIVE):
        mismatches.append(f"the run did not pass: its verdict is “{record.outcome}”")
    elif failed := sum(scenario.failed for scenario in record.scenarios):
        mismatches.append(f"the run did not pass: {failed} of its scenarios failed or gave no result")
    return mismatches


def judge(folder: Path) -> None:
    """Evaluate the scenarios' results again; needs no target."""
    record = Record.read(folder)
    evaluated_record = record.with_computed_verdicts()
    typer.echo(evaluated_record.verdict_line)
    for reason in evaluated_record.reasons:
        typer.echo(f"  {reason}")
    _warn_about_rules(record)
    # Verdicts are compared, not reasons: their words differ between versions.
    rows = zip(evaluated_record.promises, record.promises, strict=True)
    verdicts: list[tuple[str, str, str]] = [(now.promise.id, now.verdict, stored.verdict) for now, stored in rows]
    verdicts.append(("the run", evaluated_record.outcome, record.outcome))
    differences = [
        f"{name} is {now}, and the certificate says {stored}" for name, now, stored in verdicts if now != stored
    ]
    for difference in differences:
        typer.echo(difference, err=True)
    raise typer.Exit(CHANGED if differences else 0)
