"""Finds what owns the settings of a workload, and so would undo a patch of it."""

import re

from clients.kubeconfig import Item
from existing.cluster.facts import Ownership
from existing.cluster.objects import (
    ClusterObjects,
    get_annotations,
    get_labels,
    get_name,
    get_namespace,
    list_arguments,
    once_per_cluster,
)
from existing.cluster.routes import GATEWAY_LABELS, GATEWAYS

FLUX, ARGO = "kustomize.toolkit.fluxcd.io/name", "argocd.argoproj.io/tracking-id"
INSTALLERS = ("", "helm", "kustomize", "kubectl", "terraform")  # values of managed-by that do not watch the object


def read_ownership(objects: ClusterObjects, owner: str) -> Ownership:
    """Of the workload `NAMESPACE/KIND/NAME`, or of Pods that an operator's object owns."""
    if not (workload := objects.workloads.get(owner)):
        return Ownership(controller=f"the {' '.join(owner.split('/')[1:])}")
    labels, annotations = get_labels(workload), get_annotations(workload)
    argo = annotations.get(ARGO, "").partition(":")[0] or labels.get("argocd.argoproj.io/instance")
    source = (
        f"Flux's Kustomization {labels[FLUX]}" if FLUX in labels else f"Argo CD's application {argo}" if argo else ""
    )
    manager = labels.get("app.kubernetes.io/managed-by", "")
    owners = [f"the {one['kind']} {one['name']}" for one in workload["metadata"].get("ownerReferences") or []]
    owners += [f"the settings of {manager}"] if manager.lower() not in INSTALLERS else []
    proxy = ""
    if GATEWAY_LABELS[1] in labels:
        proxy = _find_envoy_proxy(objects, workload)
        owners = [f"the EnvoyProxy {proxy.rpartition('/')[2]}" if proxy else "an EnvoyProxy of its GatewayClass"]
    helm = (
        annotations.get("meta.helm.sh/release-name") or labels.get("app.kubernetes.io/instance") or get_name(workload)
    )
    return Ownership(
        controller=next(iter(owners), ""),
        proxy=proxy,
        source=source,
        release=helm if manager == "Helm" else "",
        autoscaler=_index_autoscalers(objects).get(owner, ""),
    )


def _find_envoy_proxy(objects: ClusterObjects, workload: Item) -> str:
    """That of its Gateway, or else that of the Gateway's class."""
    labels = get_labels(workload)
    namespace = labels.get("gateway.envoyproxy.io/owning-gateway-namespace") or get_namespace(workload)
    spec = objects.find(GATEWAYS, "gateways", f"{namespace}/{labels[GATEWAY_LABELS[1]]}").get("spec", {})
    reference = spec.get("infrastructure", {}).get("parametersRef")
    if not reference and (name := spec.get("gatewayClassName")):
        reference = objects.find(GATEWAYS, "gatewayclasses", name).get("spec", {}).get("parametersRef")
    return f"{reference.get('namespace') or namespace}/envoyproxy/{reference['name']}" if reference else ""


@once_per_cluster
def _index_autoscalers(objects: ClusterObjects) -> dict[str, str]:
    """By their workloads: HorizontalPodAutoscalers, and the proportional ones that distributions run for CoreDNS."""
    scalers = {}
    for owner, (pod, *_) in objects.groups.items():
        for word in (word for container in pod["spec"]["containers"] for word in list_arguments(container)):
            if target := re.fullmatch(r"--target=(deployment/[\w.-]+)", word.lower()):
                scalers[f"{get_namespace(pod)}/{target[1]}"] = owner
    for item in objects.list_optional("autoscaling/v2", "horizontalpodautoscalers", is_needed=False):
        namespace, reference = get_namespace(item), item["spec"]["scaleTargetRef"]
        owners = [f"{one['kind'].lower()}/{one['name']}" for one in item["metadata"].get("ownerReferences") or []]
        name = next(iter(owners), f"hpa/{item['metadata']['name']}")
        scalers[f"{namespace}/{reference['kind'].lower()}/{reference['name']}"] = f"{namespace}/{name}"
    return scalers
