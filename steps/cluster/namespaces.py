"""Kubernetes namespaces for scenarios: one each, labelled, and removed by the end of the run."""

import re
import secrets
import socket
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest
from kubernetes import client
from kubernetes.client.exceptions import ApiException

from clients.kubernetes import REQUEST_TIMEOUT_S, UNAVAILABLE, Cluster
from common.poll import NotYet, poll

LABEL = "haproof/run-by"
GONE_TIMEOUT_S = 120
ADMISSION_TIMEOUT_S = 30


def build_label(host: str) -> str:
    """The label's value for runs on this host: its name with only the characters that labels allow."""
    return re.sub(r"[^A-Za-z0-9]+", "-", host)[:63].strip("-") or "unnamed"


@dataclass
class Namespaces:
    """Creates and removes namespaces; finds those that a killed run left by their label."""

    core: client.CoreV1Api
    label: str
    removed: set[str] = field(default_factory=set)

    def make(self) -> str:
        """Create a namespace, wait until it admits Pods, and return its name."""
        name = f"haproof-{secrets.token_hex(4)}"
        body = {"metadata": {"name": name, "labels": {LABEL: self.label}}}
        self.core.create_namespace(body, _request_timeout=REQUEST_TIMEOUT_S)

        def admits() -> bool:
            try:
                self.core.read_namespaced_service_account("default", name, _request_timeout=REQUEST_TIMEOUT_S)
            except ApiException as error:
                if error.status != 404:
                    raise
                raise NotYet("no default service account") from error
            return True

        poll(f"namespace {name} admits Pods", admits, timeout_s=ADMISSION_TIMEOUT_S, interval_s=0.1)
        return name

    def remove(self, name: str) -> None:
        """Start to delete the namespace; retries while the API does not respond."""
        self.removed.add(name)

        def accepted() -> bool:
            try:
                self.core.delete_namespace(name, _request_timeout=REQUEST_TIMEOUT_S)
            except ApiException as error:
                if error.status not in (404, 409):
                    raise NotYet(f"{error.status} {error.reason}") from error
            except UNAVAILABLE as error:
                raise NotYet(f"the API does not respond: {type(error).__name__}") from error
            return True

        poll(f"removal of namespace {name}", accepted, timeout_s=GONE_TIMEOUT_S, interval_s=1)

    def leftovers(self) -> list[str]:
        """The namespaces that runs on this host created and that still exist."""
        listed = self.core.list_namespace(label_selector=f"{LABEL}={self.label}", _request_timeout=REQUEST_TIMEOUT_S)
        return [item.metadata.name for item in listed.items]

    def await_gone(self) -> None:
        """Wait until all removed namespaces are gone; raises DeadlineExceeded with the remaining ones."""

        def gone() -> bool:
            try:
                left = self.removed & set(self.leftovers())
            except (ApiException, *UNAVAILABLE) as error:
                raise NotYet(f"the API does not respond: {type(error).__name__}") from error
            if left:
                raise NotYet(f"{', '.join(sorted(left))} still exist")
            return True

        poll("removal of the scenarios' namespaces", gone, timeout_s=GONE_TIMEOUT_S, interval_s=0.5)


@pytest.fixture(scope="session")
def namespaces(cluster: Cluster) -> Iterator[Namespaces]:
    """Removes leftovers first: this run has locked the target, so no other run uses them."""
    namespaces = Namespaces(cluster.core, build_label(socket.gethostname()))
    for name in namespaces.leftovers():
        namespaces.remove(name)
    yield namespaces
    namespaces.await_gone()


@pytest.fixture
def namespace(namespaces: Namespaces) -> Iterator[str]:
    """The scenario's own namespace."""
    name = namespaces.make()
    yield name
    namespaces.remove(name)
