"""A pytest plugin: adds the outcome “not tested”, and writes and signs a certificate at the end of a run."""

import time
from collections.abc import Generator, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from certificate import versions
from certificate.history.settings import read_public_files, read_public_settings
from certificate.outlook import Outlook
from certificate.output import attestation
from certificate.output.evidence import OUT, Evidence, make_private
from certificate.record import FILE, Record, ScenarioRecord, Software, with_verdicts
from certificate.run.scenarios import SITE, ScenarioResults
from certificate.run.subject import Subject, create_subject
from certificate.run.summary import CATEGORY, is_site_check, write_promises, write_untested, write_verdict
from certificate.run.writing import CertificateWriter, TestedTarget
from certificate.verdict import Outcome
from common.verdict import NotTested
from environments.load import EnvironmentInvalid, find_environment
from environments.text import FileUnreadable
from existing.cluster.session import SiteSession
from provisioning.any_session import AnySession
from provisioning.session import Session
from results.redaction import Redactor

EXIT_INCONCLUSIVE = 6  # pytest itself uses 0 to 5
COMPLETE = (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED)  # all tests ran, or -x stopped the run
PLUGIN = "haproof-certificate"  # the name of this run's certificate in pytest's plugin manager


class Certificate:
    """Collects the results of all scenarios, prints the verdicts of the promises, and writes the certificate."""

    def __init__(self, config: pytest.Config, folder: Path) -> None:
        self._config = config
        self._features = folder  # with the scenarios and promises.toml
        self._results = ScenarioResults(config, folder)
        self._began = datetime.now(UTC)
        self._tested: TestedTarget | None = None
        self._record: Record | None = None
        self._has_started = True
        self._errors: list[str] = []
        self._redactor = Redactor()
        self.outlook = Outlook()

    def evidence_folder(self, target: AnySession) -> Path:
        """The folder for this run's evidence."""
        return self._evidence(target).folder

    @property
    def file(self) -> Path | None:
        """The certificate as JSON, once it is signed."""
        return self.evidence_folder(self._tested.target) / FILE if self._record and self._tested else None

    def _evidence(self, target: AnySession) -> Evidence:
        return Evidence.of(self._config.option.out, target.environment.name, self._began)

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        """Expect a result for every selected scenario."""
        self._results.expect(session.items)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[Any]) -> Generator[None, Any, Any]:
        """Remember the target when its fixture opens it, and the duration of its build.

        That does not count for the first scenario.
        """
        began_s = time.monotonic()
        inputs = self._read_inputs() if fixturedef.argname == "target" else None
        try:
            value = yield
        except (pytest.exit.Exception, KeyboardInterrupt):
            self._has_started = fixturedef.argname != "target"
            raise
        if inputs is not None and isinstance(value, Session | SiteSession):
            environment_file, software, settings = inputs
            self._redactor = Redactor.of(value.environment)
            self._tested = TestedTarget(value, self._redactor.content(environment_file), software, settings)
            self._results.build_s = time.monotonic() - began_s
        return value

    def _read_inputs(self) -> tuple[bytes, Software, Mapping[str, str]] | None:
        """The environment file, the software, and the settings; None for a file that opening the target refuses."""
        try:
            path = find_environment(self._config.getoption("env", ""))
            environment_file, settings = read_public_files(path), read_public_settings(path)
        except (EnvironmentInvalid, FileUnreadable, ValueError):
            return None
        return environment_file, versions.read_software_version(self._config.rootpath), settings

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Report NotTested as an outcome of its own, and keep the result of the phase."""
        report = yield
        error = call.excinfo.value if call.excinfo else None
        if isinstance(error, NotTested):
            report.outcome = "skipped"
            report.longrepr = (str(item.path), item.reportinfo()[1] or 0, str(error))
            vars(report)["not_tested"] = self._redactor.text(str(error))
        redact(report, self._redactor)
        self._results.add_phase(item, call, report, self._redactor)
        return report

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self, report: pytest.TestReport) -> Any:
        """Category, letter and word of the outcome “not tested”."""
        if "not_tested" in vars(report):
            return CATEGORY, "n", ("NOT TESTED", {"yellow": True})
        return None

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        """Write and sign the certificate if a target was tested; adjust pytest's exit code."""
        if self._results.has_any:
            self._results.finish()
        if self._tested is None or not self._results.has_any:
            return
        interrupted = (
            "" if exitstatus in COMPLETE else f"the run was interrupted (pytest's exit code {int(exitstatus)})"
        )
        evidence, key = self._evidence(self._tested.target), self._config.option.signing_key
        writer = CertificateWriter(evidence, self._began, self.outlook, self._redactor, key, self._errors)
        try:
            self._record = writer.write(self._tested, self._subject, self._results, interrupted)
        except (OSError, attestation.NotSigned) as error:
            self._errors.append(f"the certificate could not be written: {error}; nothing is certified")
            session.exitstatus = EXIT_INCONCLUSIVE
            return
        if self._record.outcome is Outcome.INCONCLUSIVE and exitstatus in COMPLETE:
            session.exitstatus = EXIT_INCONCLUSIVE
        elif self._record.outcome is Outcome.NOT_CERTIFIED and exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    @property
    def _subject(self) -> Subject:
        target = self._tested.target if self._tested else self._config.stash.get(SITE, None)
        return create_subject(target, self._features / "promises.toml", self.outlook)

    def scenarios(self, evidence: Evidence | None = None) -> tuple[ScenarioRecord, ...]:
        """The results of all scenarios, including those that did not run; logs go to `evidence`."""
        return self._results.list_records(evidence, self._subject.design)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        """Print why scenarios were not tested, and the promises: as in the certificate, or else evaluated now."""
        if is_site_check(self._config) or not self._has_started:
            return
        write_untested(terminalreporter)
        if self._record:
            write_promises(terminalreporter, self._record.promises, self._record.scenarios)
        elif self._results.has_any:
            scenarios = self.scenarios()  # they have no evidence, so nothing is read from the folder
            promises = with_verdicts(self._subject.list_promises(scenarios, self._features), scenarios)
            write_promises(terminalreporter, promises, scenarios)

    @pytest.hookimpl(wrapper=True, tryfirst=True, specname="pytest_terminal_summary")
    def pytest_terminal_summary_last(self, terminalreporter: pytest.TerminalReporter) -> Generator[None, None, None]:
        """Print the verdict after all other summaries."""
        yield
        for line in self._errors:
            terminalreporter.write_line(line, red=True)
        if self._record and self._tested:
            write_verdict(terminalreporter, self._record, self.evidence_folder(self._tested.target))


def redact(report: pytest.TestReport, redactor: Redactor) -> None:
    """Remove secrets from what pytest prints about a phase."""
    report.sections = [(name, redactor.text(text)) for name, text in report.sections]
    if report.failed and (text := redactor.text(report.longreprtext)) != report.longreprtext:
        report.longrepr = text
    elif report.skipped and isinstance(report.longrepr, tuple):
        path, line, reason = report.longrepr
        report.longrepr = (path, line, redactor.text(reason))


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add --out and --signing-key."""
    group = parser.getgroup("haproof", "target")
    group.addoption("--out", metavar="FOLDER", type=Path, default=OUT, help="folder for certificates (default: out)")
    group.addoption(
        "--signing-key",
        metavar="FILE",
        type=Path,
        help="private key in PEM that signs the certificate (default: your own, created if missing)",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Register the certificate for the features in this run's root folder.

    Raises pytest.UsageError for an unusable key now, instead of after the run.
    """
    if (signing_key := config.option.signing_key) is not None:
        try:
            attestation.load_signer(signing_key)
        except attestation.NotSigned as error:
            raise pytest.UsageError(f"--signing-key: {error}; or leave the option out to sign with your own") from error
    folder = config.rootpath / str(config.getini("bdd_features_base_dir") or "features")
    config.pluginmanager.register(Certificate(config, folder), PLUGIN)


@pytest.fixture(scope="session")
def evidence_folder(pytestconfig: pytest.Config, target: AnySession) -> Path:
    """The folder for this run's evidence."""
    certificate: Certificate = pytestconfig.pluginmanager.getplugin(PLUGIN)
    folder = certificate.evidence_folder(target)
    make_private(folder)  # drills write here, and secrets are removed only at the end of the run
    return folder


@pytest.fixture(scope="session")
def outlook(pytestconfig: pytest.Config) -> Outlook:
    """Takes measurements and warnings for this run's certificate."""
    certificate: Certificate = pytestconfig.pluginmanager.getplugin(PLUGIN)
    return certificate.outlook
