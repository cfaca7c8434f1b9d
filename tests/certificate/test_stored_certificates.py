"""Certificates that earlier versions signed: the code of each format wrote its sample."""

import json
import shutil
from pathlib import Path

import pytest
from typer.testing import CliRunner

from certificate.record import FILE, CertificateUnreadable, Record
from certificate.verdict import Outcome, Rules
from common.verdict import Gap, Verdict
from haproof.commands.certificate import app

SAMPLES = Path(__file__).parents[1] / "samples"
WARNING = "Warning: This certificate follows earlier rules, which could certify a target"


@pytest.mark.parametrize(
    ("name", "summary"),
    [
        ("certificate-1", "2 of 2 promises tested, 1 failed by design: P1"),
        *(
            (f"certificate-{n}", "2 of 3 promises tested, 1 failed by design: P1, 1 not tested: M1")
            for n in (2, 3, 4, 5)
        ),
    ],
)
def test_stored_certificate_verifies_and_keeps_its_verdict_with_a_warning(name, summary):
    folder = SAMPLES / name
    for arguments in (["verify", str(folder), "--key", str(folder / "signer.pem")], ["judge", str(folder)]):
        result = CliRunner().invoke(app, arguments)
        assert result.exit_code == 0, result.output
        assert f"certified with limits: {summary}" in result.stdout
        assert WARNING in result.stderr


def test_missing_core_drill_counts_only_under_the_current_rules():
    stored = Record.read(SAMPLES / "certificate-2")
    changes = {"name": "Other", "tags": ("core", "drill"), "verdict": Verdict.NOT_TESTED, "gap": Gap.IMPOSSIBLE}
    record = stored.model_copy(
        update={"scenarios": (*stored.scenarios, stored.scenarios[0].model_copy(update=changes))}
    )
    outcomes = [record.model_copy(update={"rules": rules}).with_computed_verdicts().outcome for rules in Rules]
    assert (stored.rules, outcomes) == (
        Rules.STEPS_DECIDE,
        [Outcome.LIMITED, *[Outcome.INCONCLUSIVE] * (len(Rules) - 1)],
    )


@pytest.mark.parametrize(
    ("rules", "gap", "outcome"),
    [
        (Rules.EXCUSES_SEEN, Gap.IMPOSSIBLE, Outcome.CHECKED),
        (Rules.EXCUSES_SEEN, Gap.LEFT_OUT, Outcome.LIMITED),
        (Rules.EFFECTS_SEEN, Gap.IMPOSSIBLE, Outcome.LIMITED),
    ],
)
def test_own_drill_that_could_not_run_prevents_only_a_new_certificate(rules, gap, outcome):
    stored = Record.read(SAMPLES / "certificate-3")
    changes = {"promises": (), "tags": ("drill", "own_drill"), "verdict": Verdict.NOT_TESTED, "gap": gap}
    scenarios = (*stored.scenarios, stored.scenarios[0].model_copy(update=changes))
    assert (
        stored.model_copy(update={"scenarios": scenarios, "rules": rules}).with_computed_verdicts().outcome is outcome
    )


def test_certificate_with_later_rules_is_refused(tmp_path):
    folder = shutil.copytree(SAMPLES / "certificate-2", tmp_path / "later")
    (folder / FILE).write_text(json.dumps(json.loads((folder / FILE).read_text()) | {"rules": max(Rules) + 1}))
    with pytest.raises(CertificateUnreadable, match="upgrade haproof"):
        Record.read(folder)
