"""What only a runner's own state lacks, such as the service token on a disposable one, is no drift of the target."""

from types import SimpleNamespace
from unittest import mock

import pytest

from provisioning.action import OnlyForUser
from steps import drift


def test_only_changes_of_the_target_are_drift(environment, monkeypatch):
    lines = [OnlyForUser("create a service token for this user")]
    action = SimpleNamespace(name="administration guarded", pending=lambda: lines)
    vms = {machine.vmid: SimpleNamespace(status="running") for machine in environment.machines}
    monkeypatch.setattr(drift, "create_actions", lambda *_: [action])
    monkeypatch.setattr(drift, "select_tagged_vms", lambda *_: vms)
    target = mock.Mock(environment=environment)
    drift.no_drift("login before the administration", target)
    lines.append("change the policy")
    with pytest.raises(AssertionError, match="found: change the policy"):
        drift.no_drift("login before the administration", target)
