"""Runs commands in Pods."""

import json
from typing import Any

from kubernetes import client
from kubernetes.stream import stream

from clients.kubernetes import REQUEST_TIMEOUT_S, RepairedApiClient
from clients.ssh import CommandResult
from common.poll import DeadlineExceeded

EXEC_TIMEOUT_S = 60
PKI = "/etc/kubernetes/pki/etcd"
ETCDCTL = (
    "etcdctl",
    "--endpoints=https://127.0.0.1:2379",
    f"--cacert={PKI}/ca.crt",
    f"--cert={PKI}/server.crt",
    f"--key={PKI}/server.key",
    "--write-out=json",
)


def execute(
    core: client.CoreV1Api, namespace: str, pod: str, argv: list[str], timeout_s: float = EXEC_TIMEOUT_S
) -> CommandResult:
    """Run `argv` in a Pod's first container; raises ApiException, and DeadlineExceeded if the command does not exit."""
    # While `stream` connects, all requests of its client become websockets: a shared client would break other threads.
    separate = client.CoreV1Api(RepairedApiClient(core.api_client.configuration))
    try:
        connection = stream(
            separate.connect_get_namespaced_pod_exec,
            pod,
            namespace,
            command=argv,
            stdin=False,
            stdout=True,
            stderr=True,
            tty=False,
            _preload_content=False,
            _request_timeout=REQUEST_TIMEOUT_S,
        )
    except client.ApiException as error:
        # `stream` also wraps these exceptions, so callers would mistake Ctrl-C for an unavailable API and continue.
        if isinstance(cause := error.__cause__ or error.__context__, KeyboardInterrupt | SystemExit):
            raise cause from None
        raise
    connection.run_forever(timeout=timeout_s)
    if connection.is_open():
        connection.close()
        raise DeadlineExceeded(f"{argv[0]} in Pod {pod}", timeout_s, "still running")
    return CommandResult(connection.returncode, connection.read_stdout(), connection.read_stderr())


def read_etcd(core: client.CoreV1Api, node: str, *words: str) -> Any:
    """The JSON that an etcdctl command prints in the etcd Pod of a control-plane node."""
    return json.loads(execute(core, "kube-system", f"etcd-{node}", [*ETCDCTL, *words]).stdout)
