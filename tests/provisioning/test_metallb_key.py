"""MetalLB's speakers are replaced if their key is newer than they are."""

from datetime import UTC, datetime, timedelta
from unittest import mock

import pytest
from kubernetes import client

from provisioning.actions.metallb_key import CONTROLLER, SpeakersShareKey


def at(second):
    return datetime(2026, 12, 1, tzinfo=UTC) + timedelta(seconds=second)


def create_pod(name, started):
    running = None if started is None else client.V1ContainerStateRunning(started_at=at(started))
    status = mock.Mock(container_statuses=[mock.Mock(state=client.V1ContainerState(running=running))])
    return client.V1Pod(metadata=client.V1ObjectMeta(name=name), spec=mock.Mock(node_name=name), status=status)


class Core:
    """Speakers by node, with the second at which each started. Like MetalLB's, a new controller creates the key."""

    def __init__(self, speakers, created, writes=()):
        self.speakers, self.created, self.writes, self.deleted = speakers, created, writes, []

    def list_namespaced_secret(self, *_, **__):
        if self.created is None:
            return mock.Mock(items=[])
        fields = [client.V1ManagedFieldsEntry(time=at(second), fields_v1={field: {}}) for second, field in self.writes]
        metadata = client.V1ObjectMeta(creation_timestamp=at(self.created), managed_fields=fields)
        return mock.Mock(items=[client.V1Secret(metadata=metadata)])

    def list_namespaced_pod(self, _, label_selector, **__):
        pods = {"controller": 0} if label_selector == CONTROLLER else self.speakers
        return mock.Mock(items=[create_pod(*pod) for pod in pods.items()])

    def delete_namespaced_pod(self, name, *_, **__):
        self.deleted.append(name)
        if name == "controller":
            self.created = 100
        else:
            self.speakers[name] = 101


@pytest.mark.parametrize(
    ("created", "writes", "deleted"),
    [
        pytest.param(10, (), [], id="started in the second of the key"),
        pytest.param(15, (), ["first"], id="one node has rebooted since"),
        pytest.param(30, (), ["first", "second"], id="created again"),
        pytest.param(5, [(30, "f:data")], ["first", "second"], id="edited"),
        pytest.param(5, [(30, "f:metadata")], [], id="labelled"),
        pytest.param(None, (), ["controller", "first", "second"], id="deleted"),
    ],
)
def test_speakers_with_an_earlier_key_are_replaced_once(created, writes, deleted):
    core = Core({"first": 10, "second": 20, "waiting": None}, created, writes)
    action = SpeakersShareKey(mock.Mock(core=core))
    assert bool(action.pending()) == bool(deleted)
    action.apply()
    assert core.deleted == deleted
    assert action.pending() == []
