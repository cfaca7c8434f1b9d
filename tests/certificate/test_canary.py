"""Steps and drills leak secrets on purpose, in every possible way; no file of the run's evidence may contain one."""

import base64
import html
import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from urllib.parse import quote, quote_plus

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from certificate.output.attestation import verify
from common.redaction import HIDDEN
from environments.load import find_environment
from environments.secret import Secret
from results.redaction import Redactor
from tests.leaks import find_leaking_processes, find_leaks, find_secrets, watch_processes

ROOT = Path(__file__).parents[2]
# A valid password with characters that have a meaning in JSON, HTML, URLs and regular expressions.
CANARY = "canary/\"<&>+ ?pass='wörd\\n%41"
TOKEN = "c4n4ry-0d6f7b3c-1111-4222-8333-944444444444"
FEATURE = """
Feature: Leaks
  Scenario: Told by an assertion
    Then the canary is in an assertion
  Scenario: Told by an error
    Then the canary is in an error
  Scenario: Told by a reason
    Then the canary is in a reason
  Scenario: Logged and printed
    Then the canary is in what was logged and printed
  Scenario: Recorded by a drill
    Then the canary is in a drill's files
"""
PROMISES = """
[[promise]]
id = "P1"
text = "It is kept."
layer = "site"
built = true
"""
STEPS = """
import base64, html, json, logging
from pathlib import Path
from urllib.parse import quote, quote_plus
import pytest
from pytest_bdd import scenarios, then
from certificate.run.scenarios import EVIDENCE
from certificate.verdict import NotTested
from environments.load import find_environment, load_environment
from provisioning.session import Session
from clients.local_state import State

scenarios(".")

@pytest.fixture(scope="session")
def target(pytestconfig):
    environment = load_environment(find_environment(pytestconfig.option.env))
    return Session(environment, State.of("canary"))

@pytest.fixture
def forms(target):
    encodings = []
    for secret in (target.environment.wordpress.admin_password, target.environment.public_side.api_token):
        plain = secret.reveal()
        encodings += [plain, quote(plain), quote(plain, safe=""), quote_plus(plain)]
        encodings += [json.dumps(plain), html.escape(plain)]
        encodings += [base64.b64encode(f"{prefix}{plain}:tail".encode()).decode() for prefix in ("", "a", "ab")]
        encodings += [base64.urlsafe_b64encode(f"user:{plain}".encode()).decode()]
    return " | ".join(encodings)

@then("the canary is in an assertion")
def fail_assertion(forms): assert forms == "", f"expected nothing, found {forms}"

@then("the canary is in an error")
def raise_error(forms): raise OSError(f"no route with {forms}")

@then("the canary is in a reason")
def skip_with_reason(forms): raise NotTested(f"not with {forms}")

@then("the canary is in what was logged and printed")
def log_and_print(forms):
    logging.getLogger("x").warning("sent %s", forms)
    print(forms)

@then("the canary is in a drill's files")
def write_drill_files(forms, evidence_folder, request):
    folder = Path(evidence_folder) / "drills" / "one"
    folder.mkdir(parents=True)
    request.node.user_properties.append((EVIDENCE, str(folder)))
    (folder / "history.jsonl").write_text(json.dumps({"error": forms}) + "\\n")
    (folder / "report.html").write_text("<pre>" + html.escape(forms))
    result = {"drill": "one", "verdict": "proven", "reason": "", "command": forms, "layers": {}, "redundant_s": None}
    result |= {"environment": "seed", "faults": []}
    (folder / "verdict.json").write_text(json.dumps(result))
    (folder / "timeline.png").write_bytes(b"\\x89PNG\\xff" + forms.encode() + b"\\xff\\x00")
"""
CONFTEST = """
import certificate.run.front_page
import certificate.versions
from clients.proxmox import ProxmoxClient

# There is no target to query.
ProxmoxClient.vms = lambda client: {}
certificate.run.front_page.measure_front_page = lambda url: {}
certificate.versions.read_component_versions = lambda session: {}

def pytest_addoption(parser):
    parser.addoption("--env")
"""


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A folder with features that leak, and an environment with canaries as secrets."""
    features = tmp_path / "features"
    features.mkdir()
    (features / "leaks.feature").write_text(FEATURE.replace("  Scenario", "  @P1\n  Scenario"))
    (features / "promises.toml").write_text(PROMISES)
    (features / "test_leaks.py").write_text(STEPS)
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "pytest.ini").write_text("[pytest]\nbdd_features_base_dir = features\nmarkers =\n    P1\n")
    (tmp_path / "admin").write_text(CANARY)
    (tmp_path / "token").write_text(TOKEN)
    text = find_environment("lab").read_text()
    for name, file in (("wordpress-admin-password", "admin"), ("cloudflare-token", "token")):
        text = text.replace(f"/var/lib/haproof-lab/{name}", str(tmp_path / file))
    (tmp_path / "canary.toml").write_text(text)
    return tmp_path


@pytest.fixture
def completed_run(checkout: Path) -> "subprocess.CompletedProcess[str]":
    """A complete run with its certificate."""
    variables = {**os.environ, "PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(checkout / "state")}
    variables |= {"XDG_DATA_HOME": str(checkout / "data"), "PYTEST_ADDOPTS": ""}
    plugins = ["-p", "certificate.pytest_plugin", "-p", "no:cacheprovider"]
    return subprocess.run(
        [sys.executable, "-m", "pytest", *plugins, "--env", str(checkout / "canary.toml"), "features"],
        cwd=checkout,
        env=variables,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )


@pytest.mark.slow
def test_run_leaks_no_secret_in_files_or_output(
    completed_run: "subprocess.CompletedProcess[str]", checkout: Path
) -> None:
    assert "2 failed, 2 passed, 1 not tested" in completed_run.stdout, completed_run.stdout + completed_run.stderr
    (folder,) = (folder for folder in (checkout / "out" / "lab").iterdir() if not folder.is_symlink())
    names = {file.name for file in folder.rglob("*")}
    assert "could not be written" not in completed_run.stdout, completed_run.stdout
    assert {"certificate.json", "certificate.html", "junit.xml", "history.jsonl", "report.html"} <= names
    assert find_leaks(checkout / "out", [CANARY, TOKEN]) == []
    assert find_secrets(f"{completed_run.stdout}{completed_run.stderr}".encode(), [CANARY, TOKEN]) == []
    # The text around the secrets remains, and the signature covers the redacted files.
    assert HIDDEN in (folder / "drills/one/history.jsonl").read_text()
    record = json.loads((folder / "certificate.json").read_text())
    assert any("expected nothing, found (hidden) |" in scenario["reason"] for scenario in record["scenarios"])
    assert verify(folder, []).differences == ()


@pytest.mark.slow
@settings(derandomize=True, max_examples=50)
@given(st.text(st.characters(min_codepoint=0x20, codec="utf-8"), min_size=8, max_size=40), st.text(max_size=5))
def test_redactor_hides_every_encoding_of_secret(secret: str, padding: str) -> None:
    encoded = base64.b64encode(f"{padding}{secret}{padding}".encode()).decode()
    text = f"{secret} {secret!r} {json.dumps(secret)} {quote(secret)} {quote_plus(secret)} {encoded}"
    redacted = Redactor([secret]).text(text)
    assert secret not in redacted
    assert find_secrets(redacted.encode(), [secret]) == []


@pytest.mark.parametrize(
    "form",
    [
        html.escape(CANARY).replace("&#x27;", "&#39;"),
        html.escape(json.dumps(CANARY)),
        html.escape(html.escape(CANARY)),
        quote(CANARY, safe="").lower(),
        "".join(f"%{byte:02x}" for byte in CANARY.encode()),
        CANARY.encode().hex(),
        repr(CANARY.encode()),
        json.dumps(json.dumps(json.dumps(CANARY))),
        quote(json.dumps(CANARY)),
        shlex.quote(CANARY),
        json.dumps(shlex.quote(CANARY)),
        base64.b64encode(base64.b64encode(html.escape(CANARY).encode())).decode(),
        f"{CANARY[:14]}...",
        f"...{CANARY[-14:]}",
    ],
)
def test_redactor_keeps_text_around_secret(form: str) -> None:
    redacted = Redactor([CANARY]).text(f"before {form} after")
    quotes = r"""(b?'|"|\\|&quot;|%22|=)*"""
    assert re.fullmatch(rf"before {quotes}\(hidden\){quotes} after", redacted.replace("...", "")), redacted


@pytest.mark.parametrize(
    "text",
    [
        "CF_Authorization=eyJhbGciOiJSUzI1NiJ9.eyJlbWFpbCI6ImEifQ.c2ln-_A",
        "session = 'eyJhbGciOiJSUzI1NiJ9.eyJlbW...c2ln-_A'",
        '{"CF-Access-Client-Secret": "c2ln0d6f7b3c"}',
        f"wordpress_logged_in_{'0a' * 16}=admin%7C1700000000%7Cc2ln",
        'proxy = "http://runner:c2ln@proxy.example.org:3128"',
    ],
)
def test_redactor_recognises_session_tokens_and_logins(text: str) -> None:
    redacted = Redactor().text(text)
    assert HIDDEN in redacted
    assert "c2ln" not in redacted
    assert redacted[:9] == text[:9]


def test_secret_is_hidden_in_tracebacks() -> None:
    secret = Secret("eyJhbGciOi")
    assert (repr(secret), f"{[secret]}", f"{secret}") == ("", "[]", "eyJhbGciOi")


# Tests of the leak search itself


@pytest.mark.parametrize(
    "content",
    [
        CANARY,
        quote(CANARY),
        quote(CANARY, safe=""),
        quote_plus(CANARY),
        json.dumps(CANARY, ensure_ascii=False),
        json.dumps(CANARY),
        *(base64.b64encode(f"{prefix}{CANARY}".encode()).decode() for prefix in ("", "a", "ab")),
        "data:x;base64," + base64.b64encode(base64.b64encode(CANARY.encode())).decode(),
        "Basic/" + base64.urlsafe_b64encode(f"u:{CANARY}".encode()).decode(),
    ],
)
def test_leak_search_finds_every_encoding_of_secret(tmp_path: Path, content: str) -> None:
    (tmp_path / "below").mkdir()
    (tmp_path / "below/file.txt").write_text(f"before {content} after")
    (tmp_path / "other.txt").write_text("nothing")
    assert len(find_leaks(tmp_path, ["unknown secret", CANARY])) == 1
    assert find_leaks(tmp_path, [CANARY])[0].startswith(f"{tmp_path}/below/file.txt: secret 1 (")


def test_leak_search_finds_secret_in_process_list() -> None:
    command = [sys.executable, "-c", "import sys; sys.stdin.read()"]
    with watch_processes(lambda: [TOKEN], os.getpid()) as leaks:
        for arguments, variables in (([f"--password={TOKEN}"], {}), ([], {"PASSWORD": TOKEN})):
            with subprocess.Popen(
                [*command, *arguments], env={**os.environ, **variables}, stdin=subprocess.PIPE
            ) as process:
                assert process.stdin
                leaking_processes = find_leaking_processes([TOKEN], os.getpid())
                process.stdin.close()
            assert leaking_processes, (arguments, variables)
    assert find_leaking_processes([TOKEN], os.getpid()) == []
    assert {leak.partition(" of ")[0] for leak in leaks} <= {"command line", "environment"}
