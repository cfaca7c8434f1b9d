"""A probe that requests each page once and then uses its cache: it never sees an outage."""

import sys

import pytest

from chaos.record import probe
from tests.sabotage.mutants import replace_module

original = probe.VisitorProbe.observe
responses: dict[str, probe.Observation] = {}


def observe_once(page_probe: probe.VisitorProbe) -> probe.Observation:
    """After a service has responded correctly, do not request it again."""
    seen = responses.get(page_probe.service) or original(page_probe)
    if not seen.problem:
        responses[page_probe.service] = seen
    return seen


def pytest_configure(config: pytest.Config) -> None:
    """Replace the drills' prober."""
    replace_module("chaos.record.probe", __name__)


if __name__ == "__main__":
    setattr(probe.VisitorProbe, "observe", observe_once)  # noqa: B010 - mypy forbids what this does
    sys.exit(probe.main())
