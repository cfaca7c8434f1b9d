"""The client of the Kubernetes API that does without a Configuration for each object."""

import json
from types import SimpleNamespace

from kubernetes import client

from clients.kubernetes import LeanApiClient


def test_objects_are_those_of_the_library(monkeypatch):
    pod = {"metadata": {"creationTimestamp": "2026-11-28T11:25:00Z"}, "spec": {"containers": [{"name": "web"}]}}
    response, lean = SimpleNamespace(data=json.dumps({"items": [pod]})), LeanApiClient()
    expected = client.ApiClient().deserialize(response, "V1PodList")
    monkeypatch.setattr(client.Configuration, "__init__", None)
    assert lean.deserialize(response, "V1PodList") == expected
