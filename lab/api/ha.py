"""/cluster/ha: resources, node affinity rules (9.x) or groups (8.x), and the manager's status."""

import re
import time
from collections.abc import Iterator
from typing import Annotated, Any

from fastapi import FastAPI
from pydantic import AfterValidator, Field

from lab.api.parameters import UNDEFINED, Boolean, ConfigId, Count, NodeName, Parameters, Read, one_of
from lab.api.responses import Data, to_pve_values
from lab.api.routes import CLUSTER_PATH
from lab.pve import vmconfig
from lab.pve.cluster import Cluster
from lab.pve.errors import PveError, parameter_error
from lab.pve.ha_config import Entry, Kind, to_sid, to_vmid
from lab.pve.ha_manager import HaManager

HA_PATH = f"{CLUSTER_PATH}/ha"
OLD_TIMESTAMP_S = 30.0
NOT_OPTIONS = {"sid", "rule", "type", "delete", "digest"}


def _normalize_sid(text: str) -> str:
    if not re.fullmatch(r"(vm:)?[1-9]\d{2,8}", text, re.ASCII):
        raise ValueError("invalid format - value does not look like a valid ha resource id\n")
    return to_sid(to_vmid(text))


def _normalize_sids(text: str) -> str:
    sids = vmconfig.split_list(text)
    if not sids or not all(sid.startswith("vm:") for sid in sids):
        raise ValueError("invalid format - value does not look like a valid ha resource id\n")
    return ",".join(sorted({_normalize_sid(sid) for sid in sids}))


def _normalize_nodes(text: str) -> str:
    nodes = vmconfig.split_list(text)
    if not all(re.fullmatch(r"[a-zA-Z0-9-]+(:\d+)?", node, re.ASCII) for node in nodes):
        raise ValueError(f"invalid format - unable to parse HA node entry '{text}'\n")
    return ",".join(sorted(nodes))


Sid = Annotated[str, AfterValidator(_normalize_sid)]
SidList = Annotated[str, AfterValidator(_normalize_sids)]
NodeList = Annotated[str, AfterValidator(_normalize_nodes)]
LongText = Annotated[str, Field(max_length=4096)]
ResourceType = Annotated[str, one_of("ct", "vm")]
RuleType = Annotated[str, one_of("node-affinity", "resource-affinity")]


class EntryParameters(Parameters):
    """What resources, rules and groups have in common."""

    comment: LongText | None = None

    def options(self, *without: str) -> dict[str, Any]:
        """The options that were sent."""
        return to_pve_values(self.model_dump(exclude={*NOT_OPTIONS, *without}))


class ChangeParameters(Parameters):
    """What each PUT accepts."""

    delete: LongText = ""
    digest: Annotated[str, Field(max_length=64)] | None = None


class ResourceListParameters(Parameters):
    """GET /cluster/ha/resources."""

    type: ResourceType | None = None


class ResourceParameters(Parameters):
    """GET /cluster/ha/resources/{sid}."""

    sid: Sid


class ResourceOptionParameters(ResourceParameters, EntryParameters):
    """The options of a resource."""

    failback: Boolean | None = None
    group: ConfigId | None = None
    max_relocate: Count | None = None
    max_restart: Count | None = None
    state: Annotated[str, one_of("started", "stopped", "enabled", "disabled", "ignored")] | None = None


class CreateResourceParameters(ResourceOptionParameters, ResourceListParameters):
    """POST /cluster/ha/resources."""


class UpdateResourceParameters(ResourceOptionParameters, ChangeParameters):
    """PUT /cluster/ha/resources/{sid}."""


class DeleteResourceParameters(ResourceParameters):
    """DELETE /cluster/ha/resources/{sid}."""

    purge: Boolean = True


class MigrateResourceParameters(ResourceParameters):
    """POST /cluster/ha/resources/{sid}/migrate."""

    node: NodeName


class RuleParameters(Parameters):
    """GET and DELETE /cluster/ha/rules/{rule}."""

    rule: ConfigId


class RuleOptionParameters(RuleParameters, EntryParameters):
    """The options of a node affinity rule."""

    type: RuleType
    disable: Boolean | None = None
    nodes: NodeList | None = None
    strict: Boolean | None = None


class CreateRuleParameters(RuleOptionParameters):
    """POST /cluster/ha/rules."""

    resources: SidList


class UpdateRuleParameters(RuleOptionParameters, ChangeParameters):
    """PUT /cluster/ha/rules/{rule}."""

    resources: SidList | None = None


class GroupParameters(Parameters):
    """GET and DELETE /cluster/ha/groups/{group}."""

    group: ConfigId


class GroupOptionParameters(GroupParameters, EntryParameters):
    """The options of a group."""

    nofailback: Boolean | None = None
    restricted: Boolean | None = None


class CreateGroupParameters(GroupOptionParameters):
    """POST /cluster/ha/groups."""

    nodes: NodeList


class UpdateGroupParameters(GroupOptionParameters, ChangeParameters):
    """PUT /cluster/ha/groups/{group}."""

    nodes: NodeList | None = None


def add_calls(app: FastAPI, cluster: Cluster) -> None:
    """Add these calls to `app`."""
    _add_resource_calls(app, cluster)
    _add_group_calls(app, cluster)
    if cluster.major_release > 8:
        _add_rule_calls(app, cluster)

    @app.get(f"{HA_PATH}/status/current")
    def status(_: Read[Parameters]) -> Data:
        return Data([*_list_host_rows(cluster), *_list_service_rows(cluster)])


def _format(manager: HaManager, kind: Kind, name: str) -> dict[str, Any]:
    key, type_name = {"resources": ("sid", "vm"), "rules": ("rule", "node-affinity"), "groups": ("group", "group")}[
        kind
    ]
    return {**manager.config.get(kind, name), key: name, "type": type_name, "digest": manager.config.digest(kind)}


def _read_resource(cluster: Cluster, parameters: ResourceOptionParameters) -> Entry:
    """The options of a resource; raises PVE's error for those of another release."""
    if cluster.major_release > 8 and parameters.group:
        raise PveError(500, "invalid parameter 'group': ha groups have been migrated to rules")
    if cluster.major_release == 8 and parameters.failback is not None:
        raise parameter_error({"failback": UNDEFINED})
    return parameters.options()


def _add_resource_calls(app: FastAPI, cluster: Cluster) -> None:
    manager, config, path = cluster.ha, cluster.ha.config, f"{HA_PATH}/resources"

    @app.get(path)
    def resources(parameters: Read[ResourceListParameters]) -> Data:
        return Data([_format(manager, "resources", sid) for sid in config.read("resources") if parameters.type != "ct"])

    @app.get(f"{path}/{{sid}}")
    def resource(parameters: Read[ResourceParameters]) -> Data:
        return Data(_format(manager, "resources", parameters.sid))

    @app.post(path)
    def create(parameters: Read[CreateResourceParameters]) -> Data:
        options = _read_resource(cluster, parameters)
        if to_vmid(parameters.sid) not in cluster.hypervisor.inventory:
            raise PveError(500, f"resource '{parameters.sid}' does not exist in cluster")
        config.create("resources", parameters.sid, options)
        return Data()

    @app.put(f"{path}/{{sid}}")
    def update(parameters: Read[UpdateResourceParameters]) -> Data:
        options = _read_resource(cluster, parameters)
        if parameters.group and parameters.group not in config.read("groups"):
            raise PveError(500, f"HA group '{parameters.group}' does not exist")
        if parameters.state != "disabled":
            manager.check_no_error(to_vmid(parameters.sid))
        config.update("resources", parameters.sid, options, vmconfig.split_list(parameters.delete), parameters.digest)
        return Data()

    @app.delete(f"{path}/{{sid}}")
    def delete(parameters: Read[DeleteResourceParameters]) -> Data:
        if cluster.major_release == 8 and "purge" in parameters.model_fields_set:
            raise parameter_error({"purge": UNDEFINED})
        config.delete("resources", parameters.sid, purge=parameters.purge)
        return Data()

    @app.post(f"{path}/{{sid}}/migrate")
    def migrate(parameters: Read[MigrateResourceParameters]) -> Data:
        vmid, node = to_vmid(parameters.sid), cluster.hosts.get(parameters.node).name
        if not manager.is_managed(vmid):
            raise PveError(500, f"resource '{parameters.sid}' is not HA managed")
        manager.request_migration(vmid, node)
        return Data({"sid": parameters.sid, "requested-node": node} if cluster.major_release > 8 else None)


def _add_rule_calls(app: FastAPI, cluster: Cluster) -> None:
    config, path = cluster.ha.config, f"{HA_PATH}/rules"

    def read_rule(parameters: RuleOptionParameters) -> Entry:
        if parameters.type != "node-affinity":
            raise parameter_error({"type": "the lab has rules of type node-affinity only"})
        # Like PVE, which enables a rule only for `delete=disable`.
        return {key: value for key, value in parameters.options().items() if key != "disable" or parameters.disable}

    @app.get(path)
    def rules(_: Read[Parameters]) -> Data:
        names = enumerate(config.read("rules"), start=1)
        return Data([{**_format(cluster.ha, "rules", name), "order": order} for order, name in names])

    @app.get(f"{path}/{{rule}}")
    def rule(parameters: Read[RuleParameters]) -> Data:
        return Data(_format(cluster.ha, "rules", parameters.rule))

    @app.post(path)
    def create(parameters: Read[CreateRuleParameters]) -> Data:
        config.create("rules", parameters.rule, read_rule(parameters))
        return Data()

    @app.put(f"{path}/{{rule}}")
    def update(parameters: Read[UpdateRuleParameters]) -> Data:
        deletes = vmconfig.split_list(parameters.delete)
        config.update("rules", parameters.rule, read_rule(parameters), deletes, parameters.digest)
        return Data()

    @app.delete(f"{path}/{{rule}}")
    def delete(parameters: Read[RuleParameters]) -> Data:
        config.delete("rules", parameters.rule)
        return Data()


def _add_group_calls(app: FastAPI, cluster: Cluster) -> None:
    config, path = cluster.ha.config, f"{HA_PATH}/groups"

    def check_release(action: str) -> None:
        if cluster.major_release > 8:
            raise PveError(500, f"cannot {action}: ha groups have been migrated to rules")

    @app.get(path)
    def groups(_: Read[Parameters]) -> Data:
        check_release("index groups")
        return Data([_format(cluster.ha, "groups", name) for name in config.read("groups")])

    @app.get(f"{path}/{{group}}")
    def group(parameters: Read[GroupParameters]) -> Data:
        check_release("read group")
        return Data(_format(cluster.ha, "groups", parameters.group))

    @app.post(path)
    def create(parameters: Read[CreateGroupParameters]) -> Data:
        check_release("create group")
        config.create("groups", parameters.group, parameters.options("group"))
        return Data()

    @app.put(f"{path}/{{group}}")
    def update(parameters: Read[UpdateGroupParameters]) -> Data:
        check_release("update group")
        deletes = vmconfig.split_list(parameters.delete)
        config.update("groups", parameters.group, parameters.options("group"), deletes, parameters.digest)
        return Data()

    @app.delete(f"{path}/{{group}}")
    def delete(parameters: Read[GroupParameters]) -> Data:
        check_release("delete group")
        config.delete("groups", parameters.group)
        return Data()


def _list_host_rows(cluster: Cluster) -> Iterator[dict[str, Any]]:
    """The rows of the quorum, the master and the LRMs; the last two exist once HA has had a resource."""
    hosts, manager = cluster.hosts, cluster.ha
    node = next((host.name for host in hosts if host.is_up), "")
    status = "OK" if hosts.is_quorate else f"No quorum on node '{node}'!"
    yield {"id": "quorum", "type": "quorum", "node": node, "status": status, "quorate": int(hosts.is_quorate)}
    if manager.master is None:
        return
    for kind, host in (("master", hosts.get(manager.master)), *(("lrm", host) for host in hosts)):
        silent_s = 0.0 if host.is_up else hosts.clock.now_s() - host.cut_s
        timestamp = int(time.time() - silent_s)
        state = "active" if kind == "master" or manager.has_watchdog(host.name) else "idle"
        text = "old timestamp - dead?" if silent_s > OLD_TIMESTAMP_S else state
        yield {
            "id": "master" if kind == "master" else f"lrm:{host.name}",
            "type": kind,
            "node": host.name,
            "status": f"{host.name} ({text}, {time.ctime(timestamp)})",
            "timestamp": timestamp,
        }


def _list_service_rows(cluster: Cluster) -> Iterator[dict[str, Any]]:
    for sid, resource in cluster.ha.config.read("resources").items():
        vmid = to_vmid(sid)
        service, request = cluster.ha.services.get(vmid), cluster.ha.config.get_request(vmid) or "ignored"
        node = service.node if service else cluster.hypervisor.inventory.get(vmid).node
        state = cluster.ha.describe_state(vmid)
        defaults = {"max_restart": 1, "max_relocate": 1, **({"failback": 1} if cluster.major_release > 8 else {})}
        row = {"id": f"service:{sid}", "type": "service", "sid": sid, "node": node, "request_state": request}
        states = {"state": state, "status": f"{sid} ({node}, {state})", "crm_state": service.state if service else None}
        yield to_pve_values({**defaults, **resource, **row, **states})
