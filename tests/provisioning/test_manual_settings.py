"""The API server assigns its defaults to the field manager of a request. They are not manual settings."""

from copy import deepcopy
from types import SimpleNamespace

import pytest
from kubernetes.client.exceptions import ApiException
from kubernetes.dynamic.exceptions import DynamicApiError

from clients.kubernetes import Cluster

PROBE = {"httpGet": {"port": 80}}
DEFAULT_PROBE = {"httpGet": {"port": 80, "scheme": "HTTP"}, "successThreshold": 1}
PROBE_FIELDS = {".": {}, "f:httpGet": {".": {}, "f:port": {}, "f:scheme": {}}, "f:successThreshold": {}}
PATH = 'Pod site: spec.containers.{"name":"site"}.readinessProbe'


def create_pod(probe):
    containers = [{"name": "site", "readinessProbe": deepcopy(probe)}]
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "site"}, "spec": {"containers": containers}}


class Api:
    """Has one Pod, whose probe was set by `manager`."""

    def __init__(self, probe, manager="kubectl-patch", error=None):
        self.live, self.error, self.applied = create_pod(probe), error, []
        fields = {"f:containers": {'k:{"name":"site"}': {"f:readinessProbe": PROBE_FIELDS}}}
        self.live["metadata"]["managedFields"] = [{"manager": manager, "fieldsV1": {"f:spec": fields}}]
        pods = SimpleNamespace(get=lambda **_: SimpleNamespace(to_dict=lambda: self.live))
        self.resources = SimpleNamespace(get=lambda **_: pods)

    def server_side_apply(self, _resource, *, name, query_params, **_):
        self.applied.append((name, query_params))
        if self.error:
            raise self.error
        return SimpleNamespace(to_dict=lambda: create_pod(DEFAULT_PROBE))

    def list_manual_settings(self):
        return Cluster.list_manual_settings(SimpleNamespace(dynamic=self), [create_pod(PROBE)])


def test_defaults_of_a_restored_probe_are_no_manual_settings():
    api = Api(DEFAULT_PROBE)
    assert api.list_manual_settings() == []
    assert api.applied == [("site-defaults", [("dryRun", "All")])]


def test_other_values_than_the_defaults_are_manual_settings():
    api = Api({**DEFAULT_PROBE, "successThreshold": 5})
    assert api.list_manual_settings() == [f"{PATH}.successThreshold, set by kubectl-patch"]


def test_list_items_are_compared_by_their_keys():
    api = Api({**DEFAULT_PROBE, "successThreshold": 5})
    api.live["spec"]["containers"].insert(0, {"name": "sidecar", "readinessProbe": DEFAULT_PROBE})
    assert api.list_manual_settings() == [f"{PATH}.successThreshold, set by kubectl-patch"]


@pytest.mark.parametrize("status", [403, 500])
def test_all_undeclared_fields_are_reported_if_the_defaults_are_unknown(status):
    assert Api(DEFAULT_PROBE, error=DynamicApiError(ApiException(status))).list_manual_settings() == [
        f"{PATH}.httpGet.scheme, set by kubectl-patch",
        f"{PATH}.successThreshold, set by kubectl-patch",
    ]


def test_objects_that_nobody_edited_need_no_dry_run():
    api = Api(DEFAULT_PROBE, manager="haproof")
    assert (api.list_manual_settings(), api.applied) == ([], [])
