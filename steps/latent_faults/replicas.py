"""What would happen to the site's next replica, and what acts on the site without being declared."""

import json
from typing import Any

from kubernetes import client
from kubernetes.client.exceptions import ApiException
from pytest_bdd import then

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster, changed_fields
from common.errors import read_response_body
from common.quotes import shorten
from environments.layout import NAME, NAMESPACE
from provisioning.actions.site import SiteDeclared, site_pods
from steps.assertions import assert_no_failures

# The fields that decide where and how a Pod runs. Kubernetes adds other fields to each Pod.
COMPARED = ("containers", "initContainers", "volumes", "nodeSelector", "affinity", "securityContext", "hostNetwork")


@then("Kubernetes would accept a new replica, and leave it unchanged")
def new_replica_is_accepted(cluster: Cluster) -> None:
    """A dry run passes quotas, limit ranges, Pod security and webhooks, as a real Pod would."""
    deployment = cluster.apps.read_namespaced_deployment(NAME, NAMESPACE, _request_timeout=REQUEST_TIMEOUT_S)
    template = cluster.api.sanitize_for_serialization(deployment.spec.template)
    body = {"metadata": {**template["metadata"], "generateName": f"{NAME}-"}, "spec": template["spec"]}
    try:
        pod = cluster.core.create_namespaced_pod(NAMESPACE, body, dry_run="All", _request_timeout=REQUEST_TIMEOUT_S)
    except ApiException as error:
        message = json.loads(read_response_body(error) or "{}").get("message", error.reason)
        raise AssertionError(f"expected a new replica to be accepted, found: {shorten(message)}") from error
    changed = changed_fields(_select_compared(template), _select_compared(cluster.api.sanitize_for_serialization(pod)))
    assert not changed, f"expected it as declared, found {', '.join(changed)} changed by a LimitRange or a webhook"


def _select_compared(pod: dict[str, Any]) -> dict[str, Any]:
    return {key: pod["spec"].get(key) for key in COMPARED}


@then("no manual setting, autoscaler or stray Pod acts on the site")
def nothing_else_acts_on_the_site(cluster: Cluster) -> None:
    """A build keeps such manual changes, but a restore would lose them. Other workloads are not checked."""
    scalers = client.AutoscalingV1Api(cluster.api).list_namespaced_horizontal_pod_autoscaler(
        NAMESPACE, _request_timeout=REQUEST_TIMEOUT_S
    )
    found = [
        *SiteDeclared(cluster).list_manual_settings(),
        *(
            f"the HorizontalPodAutoscaler {scaler.metadata.name}, which changes the number of replicas"
            for scaler in scalers.items
            if (scaler.spec.scale_target_ref.kind, scaler.spec.scale_target_ref.name) == ("Deployment", NAME)
        ),
        *(
            f"the Pod {pod.metadata.name}, which has the site's labels and so gets its visitors"
            for pod in site_pods(cluster)
            if NAME not in {owner.name.rpartition("-")[0] for owner in pod.metadata.owner_references or ()}
        ),
    ]
    assert_no_failures({NAME: [f"expected only what the environment declares, found {line}" for line in found]})
