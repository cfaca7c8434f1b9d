"""Fuzz tests: external input is parsed, or rejected with one clear error, never with a traceback.

The examples are the same in every run. They are mutations of valid input, so that most of each stays valid.
"""

import base64
import copy
import json
import math
import tomllib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import chain, repeat
from pathlib import Path
from typing import Any

import httpx
import pytest
import requests
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from certificate.output.attestation import FILE, NotSigned, Verification, sign, verify
from certificate.output.evidence import write_reports
from certificate.record import CertificateUnreadable, Record
from chaos.evaluation.drill import DrillResult, evaluate_record
from chaos.record.history import History, HistoryError
from clients import cloudflare as account
from clients.cloudflare import TOKEN_DURATION, Account, Policy, ServiceToken, Tunnel
from clients.proxmox import ProxmoxClient, Vm
from clients.proxmox_transport import HypervisorError, RetryPolicy
from common.errors import ActionFailed
from environments.load import EnvironmentInvalid, find_environment, load_environment
from environments.model import Edge, Environment
from tests.certificate.test_certificate import new_key, record

FUZZ = settings(
    derandomize=True,
    database=None,
    max_examples=80,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow, HealthCheck.data_too_large],
)
ENVIRONMENT = load_environment(find_environment("lab"))
LAB = tomllib.loads(find_environment("lab").read_text())
# Values that often cause errors: wrong types, empty and huge values, and texts with a special meaning.
UNUSUAL_VALUES: list[Any] = [
    *(None, True, False, 0, -1, 2**63, 1e308, math.inf, math.nan, "", " ", "\0", "ü", "x" * 5000, "0.0.0.0", "::1"),
    *("999.1.1.1", "172.31.0.0/33", "1-", "172.31.0.9-172.31.0.1", "env:", "env:X Y", "file:", "file:~nobody-9/x"),
    *("file:\0", "file:/dev/null", "file:/", "http://", "https://[", "https://a b/", "../..", "1.30.1", "UPID:a:b:"),
    *([], {}, [None], [[]], {"": ""}, {"a": {"b": 1}}, [1, "a"]),
]
ANY_UNUSUAL_VALUE = st.sampled_from(UNUSUAL_VALUES).map(copy.deepcopy)


@st.composite
def mutate(draw: st.DrawFn, original: Any) -> Any:
    """Return a copy of a JSON value with one to three parts removed, replaced, duplicated or added."""
    copied = copy.deepcopy(original)
    for _ in range(draw(st.integers(1, 3))):
        container, key = draw(st.sampled_from(list(list_positions(copied)) or [(None, None)]))
        if container is None:
            return draw(ANY_UNUSUAL_VALUE)
        match draw(st.sampled_from(("remove", "replace", "replace", "duplicate", "add"))):
            case "remove":
                del container[key]
            case "replace":
                container[key] = draw(ANY_UNUSUAL_VALUE)
            case "duplicate":
                container[key] = copy.deepcopy(draw(st.sampled_from([c[k] for c, k in list_positions(copied)])))
            case _ if isinstance(container, dict):
                container[draw(st.text(max_size=5))] = draw(ANY_UNUSUAL_VALUE)
            case _:
                container.append(copy.deepcopy(container[key]))
    return copied


def list_positions(value: Any) -> Iterator[tuple[Any, Any]]:
    """Yield every position in a JSON value, as its container and key or index."""
    keys = list(value) if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ()
    for key in keys:
        yield value, key
        yield from list_positions(value[key])


@st.composite
def damage(draw: st.DrawFn, original: bytes) -> bytes:
    """Return bytes with a part removed, reversed or inserted."""
    first, last = sorted((draw(st.integers(0, len(original))), draw(st.integers(0, len(original)))))
    return original[:first] + draw(st.binary(max_size=8) | st.just(original[first:last][::-1])) + original[last:]


def format_json(value: Any) -> bytes:
    return json.dumps(value).encode()


def format_toml(value: Any) -> str:
    """Format a value as TOML on one line; None, which TOML lacks, as a word."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{json.dumps(key)} = {format_toml(nested)}" for key, nested in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(format_toml, value)) + "]"
    if isinstance(value, float) and not math.isfinite(value):
        return str(value)
    return json.dumps(value)


# Environments


def check_environment(folder: Path, content: bytes) -> None:
    file = folder / "fuzz.toml"
    file.write_bytes(content)
    try:
        assert isinstance(load_environment(file), Environment)
    except EnvironmentInvalid as error:
        assert str(error).startswith(f"{file}: ")  # noqa: PT017 - both outcomes are valid


@FUZZ
@given(mutate(LAB))
def test_environment_is_loaded_or_rejected(tmp_path: Path, document: Any) -> None:
    rows = document if isinstance(document, dict) else {"name": document}
    check_environment(tmp_path, "\n".join(f"{json.dumps(k)} = {format_toml(v)}" for k, v in rows.items()).encode())


@FUZZ
@given(damage(find_environment("lab").read_bytes()) | st.binary())
@example(b"\xff\xfe")
@example(b"a = " + b"[" * 5000)
def test_damaged_environment_file_is_loaded_or_rejected(tmp_path: Path, content: bytes) -> None:
    check_environment(tmp_path, content)


@pytest.mark.parametrize(
    "reference", ["file:~nobody-9/x", "file:\\u0000", "file:/", "file:/dev/zero/x", "env:NOT_SET_9"]
)
def test_unreadable_secret_is_an_error_of_the_file(tmp_path: Path, reference: str) -> None:
    text = find_environment("lab").read_text().replace('provider = "lab"\n', "").replace("provider_options", "#")
    text = text.replace("file:/var/lib/haproof-lab/wordpress-db-password", reference)
    check_environment(tmp_path, text.encode())
    with pytest.raises(EnvironmentInvalid) as raised:
        load_environment(tmp_path / "fuzz.toml")
    # Where no lab has run, its other secrets are missing too, and the message lists only the first errors.
    assert "wordpress.database_password" in [error.key for error in raised.value.errors]


# Histories


def create_events() -> list[dict[str, Any]]:
    """Return a drill's history with every kind of event: two seconds of baseline, then a fault and its heal."""
    probe = {"kind": "probe", "layer": "vip", "error": ""}
    probes = [
        {
            **probe,
            "intended_s": number / 10,
            "started_s": number / 10,
            "ended_s": number / 10 + 0.01,
            "error": "refused" * (number in (25, 26)),
        }
        for number in range(50)
    ]
    write = {"kind": "write", "sort": "row", "digest": "d", "error": ""}
    writes = [
        {**write, "name": str(number), "intended_s": number / 5, "started_s": number / 5, "ended_s": number / 5 + 0.01}
        for number in range(20)
    ]
    fault = {"kind": "fault", "name": "power", "targets": ["worker"]}
    steps = zip(("inject", "injected", "heal", "healed"), (2.0, 2.1, 3.0, 3.1), strict=True)
    phases = zip(("steady", "fault", "redundancy", "verification", "end"), (0.0, 2.0, 3.1, 4.0, 5.0), strict=True)
    return [
        {
            "kind": "header",
            "drill": "a",
            "environment": "lab",
            "seed": 1,
            "command": "x",
            "at_s": 0.0,
            "began": "2026-11-23T03:00:00Z",
            "intervals_s": {"vip": 0.1, "write/row": 0.2},
        },
        *({"kind": "phase", "name": name, "at_s": at_s} for name, at_s in phases),
        {"kind": "allowed", "layer": "vip", "seconds": 3.0, "formula": "3 s"},
        *probes,
        *writes,
        *({"kind": "found", "sort": "row", "name": write["name"], "digest": "d"} for write in writes),
        *({**fault, "step": step, "at_s": at_s} for step, at_s in steps),
        {"kind": "seen", "subject": "node/worker", "state": "NotReady", "at_s": 2.5},
        {"kind": "aborted", "reason": "x", "at_s": 5.0},
    ]


def evaluate_history(folder: Path, content: bytes) -> DrillResult | None:
    """Evaluate a history; returns None if it is rejected as invalid."""
    (folder / "history.jsonl").write_bytes(content)
    try:
        return evaluate_record(History.read(folder))
    except HistoryError as error:
        assert str(folder) in str(error)  # noqa: PT017
        return None


def format_json_lines(value: Any) -> bytes:
    rows = value if isinstance(value, list) else [value]
    return "".join(json.dumps(row) + "\n" for row in rows).encode()


def test_unchanged_history_is_valid(tmp_path: Path) -> None:
    result = evaluate_history(tmp_path, format_json_lines(create_events()[:-1]))
    assert result is not None
    assert result.services[0].outages


@FUZZ
@given(mutate(create_events()))
def test_history_is_evaluated_or_rejected(tmp_path: Path, history: Any) -> None:
    result = evaluate_history(tmp_path, format_json_lines(history))
    assert result is None or isinstance(result, DrillResult)


@FUZZ
@given(damage(format_json_lines(create_events())) | st.binary())
@example(b"\xff\n")
@example(b'{"kind": "header"')
def test_damaged_history_is_evaluated_or_rejected(tmp_path: Path, content: bytes) -> None:
    result = evaluate_history(tmp_path, content)
    assert result is None or isinstance(result, DrillResult)


# Certificates


@pytest.fixture(scope="module")
def signed_folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with a signed certificate."""
    folder = tmp_path_factory.mktemp("signed")
    unsigned_record = record().model_copy(
        update={"scenarios": tuple(s.model_copy(update={"evidence": ()}) for s in record().scenarios)}
    )
    write_reports(folder, unsigned_record)
    sign(folder, new_key(folder.parent / "key.pem"))
    return folder


CERTIFICATE = json.loads(record().model_dump_json())


@FUZZ
@given(mutate(CERTIFICATE).map(format_json) | damage(format_json(CERTIFICATE)) | st.binary())
def test_certificate_is_read_or_rejected(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "certificate.json").write_bytes(content)
    try:
        certificate = Record.read(tmp_path)
        assert isinstance(certificate.with_computed_verdicts(), Record)
    except CertificateUnreadable as error:
        assert "certificate.json: " in str(error)  # noqa: PT017


@FUZZ
@given(data=st.data())
def test_changed_envelope_is_never_accepted_as_signed(signed_folder: Path, data: st.DataObject) -> None:
    original = (signed_folder / FILE).read_bytes()
    envelope = json.loads(original)
    payload = json.loads(base64.b64decode(envelope["payload"]))
    changed_payloads = mutate(payload).map(
        lambda value: envelope | {"payload": base64.b64encode(format_json(value)).decode()}
    )
    changed = data.draw((mutate(envelope) | changed_payloads).map(format_json) | damage(original))
    (signed_folder / FILE).write_bytes(changed)
    try:
        verification = verify(signed_folder, [])
        assert isinstance(verification, Verification)
        assert verification.differences or read_signed_part(changed) == read_signed_part(original)
    except NotSigned as error:
        assert str(error)  # noqa: PT017
    finally:
        (signed_folder / FILE).write_bytes(original)


def read_signed_part(envelope: bytes) -> tuple[Any, Any]:
    """Return the signed part of an envelope; the rest may have any content."""
    fields = json.loads(envelope)
    return base64.b64decode(fields["payload"]), fields["payloadType"]


# Proxmox VE


UPID = "UPID:pve:0000ABCD:00000001:65000000:qmstart:111:root@pam:"
PVE: list[tuple[Any, Callable[[ProxmoxClient], Any], type]] = [
    ({"data": {"version": "9.1.3", "release": "9.1"}}, lambda api: api.version(), str),
    (
        {"data": [{"vmid": 111, "name": "a", "status": "running", "tags": "x;y", "template": 0, "type": "qemu"}]},
        lambda api: api.vms(),
        dict,
    ),
    ({"data": {"cores": 4, "net0": "virtio=BC:24:11:00:00:01,bridge=vmbr1"}}, lambda api: api.config(111), dict),
    ({"data": {"status": "running", "qmpstatus": "paused"}}, lambda api: api.power(111), str),
    ({"data": {"status": "stopped", "exitstatus": "OK"}}, lambda api: api.wait(UPID, 0.05), type(None)),
]


@contextmanager
def patch_response(content: bytes, status: int, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Return this response to every request to the hypervisor."""

    def send(self: object, request: requests.PreparedRequest, **_: object) -> requests.Response:
        response = requests.Response()
        response.status_code, response._content = status, content
        response.reason, response.request, response.url = "Fuzzed", request, str(request.url)
        return response

    with monkeypatch.context() as patched:
        patched.setattr(requests.adapters.HTTPAdapter, "send", send)
        yield


@FUZZ
@given(data=st.data())
def test_response_of_proxmox_is_parsed_or_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, data: st.DataObject
) -> None:
    (tmp_path / "token").write_text("t")
    hypervisor_section = ENVIRONMENT.hypervisor
    settings_with_token = type(hypervisor_section).model_validate(
        hypervisor_section.model_dump() | {"ca": None, "token": f"file:{tmp_path}/token"}
    )
    valid_response, send_request, expected_type = data.draw(st.sampled_from(PVE))
    content = data.draw(mutate(valid_response).map(format_json) | damage(format_json(valid_response)))
    status = data.draw(st.sampled_from((200, 200, 200, 204, 301, 400, 401, 404, 500, 501, 503, 596, 999)))
    with patch_response(content, status, monkeypatch):
        hypervisor = ProxmoxClient(settings_with_token, RetryPolicy(retry_timeout_s=0, pause_s=0))
        try:
            result = send_request(hypervisor)
        except HypervisorError as error:
            assert str(error)  # noqa: PT017
            return
    assert isinstance(result, expected_type)
    if isinstance(result, dict) and expected_type is dict and 111 in result:
        assert isinstance(result[111], Vm)


# Cloudflare


CLOUDFLARE: list[tuple[Any, Callable[[Account], Any]]] = [
    ([{"id": "a", "name": "haproof-lab", "status": "healthy"}], lambda api: api.tunnel()),
    ({"id": "a", "name": "haproof-lab"}, lambda api: api.make_tunnel()),
    ("ey-token", lambda api: api.token(Tunnel("a", "a", connected=False))),
    (
        {"tunnel_id": "a", "config": {"ingress": [{"hostname": "www.example.org", "service": "http://x"}]}},
        lambda api: api.ingress(Tunnel("a", "a", connected=False)),
    ),
    ([{"id": "a", "type": "CNAME", "content": "x", "name": "y", "proxied": True, "ttl": 1}], lambda api: api.records()),
    ([{"id": "a", "type": "onetimepin", "name": "PIN", "config": {}}], lambda api: api.providers()),
    (
        [{"id": "a", "name": "p", "decision": "allow", "include": [{"email": {"email": "a@b.c"}}]}],
        lambda api: api.policies(),
    ),
    ({"id": "a"}, lambda api: api.set_policy(Policy("p", "allow", ()))),
    (
        [
            {
                "id": "a",
                "name": "n",
                "type": "self_hosted",
                "domain": "www.example.org/wp-admin",
                "destinations": [{"type": "public", "uri": "www.example.org/wp-admin"}],
                "session_duration": "24h",
                "policies": [{"id": "p", "precedence": 1}],
                "allowed_idps": ["i"],
            }
        ],
        lambda api: (api.application("n"), api.applications_over("www.example.org")),
    ),
    ([{"id": "a", "name": "n", "client_id": "c"}], lambda api: api.service_token("n")),
    ({"id": "a", "client_id": "c", "client_secret": "s"}, lambda api: api.make_service_token("n")),
    (
        {"id": "a", "client_id": "c", "expires_at": "2027-01-01T00:00:00Z"},
        lambda api: api.renew_service_token(ServiceToken("a", "c", duration=TOKEN_DURATION), "n"),
    ),
]
EMPTY = {"success": True, "errors": [], "messages": [], "result": [], "result_info": {"page": 2, "total_count": 0}}


@settings(FUZZ, max_examples=40)  # the Cloudflare library is slow
@given(data=st.data())
def test_response_of_cloudflare_is_parsed_or_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, data: st.DataObject
) -> None:
    (tmp_path / "token").write_text("t")
    edge = ENVIRONMENT.public_side.model_dump() | {"ca": None, "api_token": f"file:{tmp_path}/token"}
    valid_result, send_request = data.draw(st.sampled_from(CLOUDFLARE))
    valid_response = EMPTY | {"result": valid_result, "result_info": {"page": 1, "per_page": 20, "total_count": 1}}
    changed_results = mutate(valid_result).map(lambda value: valid_response | {"result": value})
    content = data.draw(
        (mutate(valid_response) | changed_results).map(format_json) | damage(format_json(valid_response))
    )
    status = data.draw(st.sampled_from((200, 200, 200, 400, 403, 404, 409, 500)))
    # The client reads a list page by page until one is empty.
    responses = chain([(status, content)], repeat((200, json.dumps(EMPTY).encode())))

    def respond(_: httpx.Request) -> httpx.Response:
        status_code, body = next(responses)
        return httpx.Response(status_code, content=body, headers={"content-type": "application/json"})

    with monkeypatch.context() as patched:
        patched.setattr(account, "RETRIES", 0)
        patched.setattr("ssl.create_default_context", lambda **_: None)  # reading all certificate authorities is slow
        patched.setattr(account, "DefaultHttpxClient", lambda **_: httpx.Client(transport=httpx.MockTransport(respond)))
        try:
            send_request(Account(ENVIRONMENT.model_copy(update={"edge": Edge.model_validate(edge)})))
        except ActionFailed as error:
            assert "Cloudflare" in str(error)  # noqa: PT017
