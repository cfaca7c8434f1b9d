"""Commands in Pods use their own client."""

from threading import Barrier
from typing import Any
from unittest import mock

import pytest
from kubernetes import client

from clients import pods as client_pods
from clients.pods import execute
from clients.ssh import CommandResult
from steps.cluster import pods


class FakeWebsocket:
    """A websocket of a command that has exited."""

    returncode = 0

    def run_forever(self, timeout: float) -> None:
        pass

    def is_open(self) -> bool:
        return False

    def read_stdout(self) -> str:
        return "output"

    def read_stderr(self) -> str:
        return ""


@pytest.fixture
def shared_client() -> client.CoreV1Api:
    """The client that all other requests share."""
    return client.CoreV1Api(client.ApiClient(client.Configuration(host="https://172.31.0.11:6443")))


def test_command_in_pod_uses_its_own_client(shared_client: client.CoreV1Api, monkeypatch: pytest.MonkeyPatch) -> None:
    clients: list[Any] = []

    def stream(method: Any, *_: Any, **__: Any) -> FakeWebsocket:
        clients.append(method.__self__.api_client)
        return FakeWebsocket()

    monkeypatch.setattr(client_pods, "stream", stream)
    assert execute(shared_client, "default", "web", ["true"]) == CommandResult(0, "output", "")
    assert clients[0] is not shared_client.api_client
    assert clients[0].configuration is shared_client.api_client.configuration


@pytest.mark.parametrize(
    ("error", "raised"),
    [(KeyboardInterrupt, KeyboardInterrupt), (SystemExit, SystemExit), (ConnectionRefusedError, client.ApiException)],
)
def test_only_errors_of_the_connection_become_api_errors(shared_client, error, raised):
    with mock.patch("websocket.WebSocket.connect", side_effect=error), pytest.raises(raised):
        execute(shared_client, "default", "web", ["true"])


def test_commands_run_in_all_pods_concurrently(
    shared_client: client.CoreV1Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    web = [pods.Pod(f"web-{n}", f"10.244.{n}.2", f"worker0{n}") for n in (1, 2, 3)]
    all_started = Barrier(len(web), timeout=5)  # raises an error if the commands run one after another

    def fake_execute(_: Any, __: str, name: str, ___: list[str]) -> CommandResult:
        all_started.wait()
        return CommandResult(0, f"output of {name}", "")

    monkeypatch.setattr(pods, "execute", fake_execute)
    outputs = pods.run_in_pods(shared_client, "default", web, ["hostname"])
    assert outputs == {"web-1": "output of web-1", "web-2": "output of web-2", "web-3": "output of web-3"}
