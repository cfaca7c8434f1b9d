"""The one way from a change of a workload's Pods to a remedy. It loses no data, and goes to what owns the setting."""

from collections.abc import Mapping
from dataclasses import dataclass

from environments.site import ExistingSite
from existing.cluster.facts import Mobility, Part, PartKind, Remedy, SiteFacts, Volume
from existing.cluster.kubectl import build_patch
from existing.cluster.objects import remove_kind
from existing.cluster.products import distributions

RECREATE = {"strategy": {"type": "Recreate", "rollingUpdate": None}}


@dataclass(frozen=True)
class Patcher:
    """For the parts of one site."""

    site: ExistingSite
    facts: SiteFacts

    def list_single_writer_volumes(self, part: Part) -> list[Volume]:
        """Any volume that it can write, unless several Pods are known to share that safely."""
        name, namespace = remove_kind((part.mobility or Mobility()).owner), self.facts.workload.name.partition("/")[0]
        declared = {*self.site.multi_writer_volumes, *self.site.disposable_volumes}
        declared |= {f"{name}/{volume}" for volume in (part.mobility or Mobility()).shareable_volumes}
        is_site = part.kind in (PartKind.WORKLOAD, PartKind.PROXY) and name.startswith(f"{namespace}/")
        shared = self.facts.wordpress_volumes if is_site else ()
        written = (one for one in part.volumes if not one.is_read_only)
        return [one for one in written if one.name not in shared and f"{name}/{one.name}" not in declared]

    def explain_single(self, part: Part) -> str:
        """Why its workload must not get a Pod on another node; empty if it may."""
        if volumes := self.list_single_writer_volumes(part):
            return f"a second writer may corrupt {volumes[0].name}"
        if held := [one for one in part.volumes if one.is_exclusive or (one.is_local and not one.is_on_each_node)]:
            return f"only one node can mount {held[0].name}"
        is_store = part.kind in (PartKind.DATABASE, PartKind.SERVICE, PartKind.STORAGE)
        return (part.mobility or Mobility()).single or ("it may keep data in its memory" if is_store else "")

    def change(self, part: Part, remedy: Remedy, pod_spec: Mapping[str, object], replicas: int = 0) -> Remedy | None:
        """`remedy` with its commands and its whole price; None if it could lose data, or would not last."""
        mobility = part.mobility or Mobility()
        owner, ownership = mobility.owner, mobility.ownership
        is_reset = distributions.resets_at_start(self.facts, owner)
        if mobility.refusal:  # a restart would leave it without a Pod
            return None
        if self.facts.loses_data(owner) or (replicas and self.explain_single(part)) or (is_reset and not replicas):
            return None
        if ownership.proxy:
            deployment = {**({"replicas": replicas} if replicas else {}), "pod": pod_spec}
            patch = {"spec": {"provider": {"type": "Kubernetes", "kubernetes": {"envoyDeployment": deployment}}}}
            commands = [build_patch(self.site, ownership.proxy, patch, "merge")]
        elif ownership.controller:
            commands = []
        else:
            commands = self._patch(part, mobility, {} if is_reset else pod_spec, replicas)
        place = ownership.controller or (ownership.source and f"the source of {ownership.source}")
        if replicas and ownership.autoscaler and "/hpa/" not in ownership.autoscaler:
            place, commands = f"the settings of {ownership.autoscaler}", []
        notes = [
            remedy.price,
            "" if is_reset else "Its Pods restart, and lose what they wrote outside their volumes.",
            "It is down while they do." if "Recreate" in "".join(commands) else "",
            "The command only shows the result: a patch would be reverted." if ownership.source and commands else "",
            distributions.explain_reset(self.facts, owner) or (ownership.release and _advise_values(ownership.release)),
        ]
        return remedy.model_copy(
            update={
                "change": f"{remedy.change}, in {place}" if place else remedy.change,
                "commands": tuple(commands),
                "price": " ".join(filter(None, notes)),
            }
        )

    def _patch(self, part: Part, mobility: Mobility, pod_spec: Mapping[str, object], replicas: int) -> list[str]:
        spec: dict[str, object] = {}
        # A rolling update would wait for the volume, or start a second writer of it.
        is_alone = mobility.is_attached or self.list_single_writer_volumes(part)
        if pod_spec and is_alone and "/deployment/" in mobility.owner:
            spec |= RECREATE
        patches: dict[str, dict[str, object]] = {}
        if replicas and mobility.ownership.autoscaler:
            patches[mobility.ownership.autoscaler] = {"minReplicas": replicas}
        elif replicas:
            spec["replicas"] = replicas
        spec |= {"template": {"spec": pod_spec}} if pod_spec else {}
        options = ("--dry-run=client", "--output=yaml") if mobility.ownership.source else ()
        patches = {mobility.owner: spec, **patches}
        return [build_patch(self.site, name, {"spec": one}, options=options) for name, one in patches.items() if one]


def _advise_values(release: str) -> str:
    return f"Put it into the values of the Helm release {release} too, or its next upgrade may undo it."
