"""The key with which MetalLB's speakers encrypt their messages to each other."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from kubernetes import client

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from common.poll import NotYet
from provisioning.actions.addons import METALLB_NAMESPACE, READY_TIMEOUT_S, replace_pods, retry_until_done

SECRET = "memberlist"
CONTROLLER, SPEAKER = "component=controller", "component=speaker"


@dataclass(frozen=True)
class SpeakersShareKey:
    """Replaces the speakers that started before their key was written.

    The controller creates the key when it starts, and the key is deleted with the controller's Deployment. A speaker
    reads it only when it starts. After the next reboot of a node, speakers with different keys would take each other
    for dead, and two nodes would announce the site's address.
    """

    cluster: Cluster
    name: str = "MetalLB key"

    def _list_pods(self, selector: str) -> list[client.V1Pod]:
        listed = self.cluster.core.list_namespaced_pod(
            METALLB_NAMESPACE, label_selector=selector, _request_timeout=REQUEST_TIMEOUT_S
        )
        return list(listed.items)

    def _read_key_time(self) -> datetime | None:
        """When the key was last written; None if there is none."""
        listed = self.cluster.core.list_namespaced_secret(
            METALLB_NAMESPACE, field_selector=f"metadata.name={SECRET}", _request_timeout=REQUEST_TIMEOUT_S
        )
        return read_data_time(listed.items[0].metadata) if listed.items else None

    def _list_outdated(self, written: datetime) -> list[client.V1Pod]:
        return [pod for pod in self._list_pods(SPEAKER) if has_started_before(pod, written)]

    def pending(self) -> Sequence[str]:
        """One line if the key is missing, or one for each speaker with an earlier key."""
        if not self.cluster.exists():
            return []
        if not (written := self._read_key_time()):
            return [f"restart MetalLB's controller: no speaker can start without its Secret {SECRET}"]
        return [
            f"restart MetalLB's speaker on {pod.spec.node_name}: it is older than its key, the Secret {SECRET}"
            for pod in self._list_outdated(written)
        ]

    def apply(self) -> None:
        """Replace the speakers all at once, so that none meets one with another key; raises ActionFailed."""

        def replace_outdated() -> None:
            if not (written := self._read_key_time()):
                raise NotYet(f"the controller has not created the Secret {SECRET}")
            if outdated := self._list_outdated(written):
                replace_pods(self.cluster.core, outdated)
                raise NotYet(f"earlier speakers run on {', '.join(pod.spec.node_name for pod in outdated)}")

        if not self._read_key_time():
            replace_pods(self.cluster.core, self._list_pods(CONTROLLER))
        retry_until_done("MetalLB's speakers have one key", replace_outdated, timeout_s=READY_TIMEOUT_S)


def read_data_time(secret: client.V1ObjectMeta) -> datetime:
    """When the data of a Secret were last written, at the latest."""
    writes = [entry.time for entry in secret.managed_fields or () if entry.time and "f:data" in (entry.fields_v1 or {})]
    latest: datetime = max([secret.creation_timestamp, *writes])
    return latest


def has_started_before(pod: client.V1Pod, moment: datetime) -> bool:
    """Whether a container of the Pod has been running since before `moment`."""
    running = [status.state.running for status in pod.status.container_statuses or ()]
    return any(state and state.started_at < moment for state in running)
