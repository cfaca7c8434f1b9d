"""/nodes/{node}: the node itself, its networks and its tasks."""

import os
import time
from ipaddress import IPv4Interface
from typing import Annotated

from fastapi import FastAPI

from lab.api import serializers
from lab.api.parameters import Count, NodeParameters, Parameters, Read, Vmid, one_of
from lab.api.responses import Data
from lab.api.rights import CalledNode, CallerRights, Rights
from lab.api.routes import API_PATH, NODE_PATH
from lab.pve import host
from lab.pve.hypervisor import EmulatedHypervisor, NodeBridge
from lab.pve.tasks import Task

NETWORK_TYPES = (
    "bridge bond eth alias vlan fabric OVSBridge OVSBond OVSPort OVSIntPort vnet "
    "any_bridge any_local_bridge include_sdn"
)
TASKS_MAX = 50  # PVE's default limit of the list
BRIDGE_TYPES = (None, "bridge", "any_bridge", "any_local_bridge")


class NetworkListParameters(NodeParameters):
    """GET /nodes/{node}/network."""

    type: Annotated[str, one_of(*NETWORK_TYPES.split())] | None = None


class TaskListParameters(NodeParameters):
    """GET /nodes/{node}/tasks."""

    source: Annotated[str, one_of("archive", "active", "all")] = "archive"
    vmid: Vmid | None = None

    def matches(self, task: Task) -> bool:
        """Whether the task matches the filters."""
        ended = task.exitstatus is not None
        return (self.source == "all" or ended == (self.source == "archive")) and (
            self.vmid is None or task.id == str(self.vmid)
        )


class TaskParameters(NodeParameters):
    """GET /nodes/{node}/tasks/{upid}/status."""

    upid: str


class TaskLogParameters(TaskParameters):
    """GET /nodes/{node}/tasks/{upid}/log."""

    limit: Count = 50


def add_calls(app: FastAPI, hypervisor: EmulatedHypervisor) -> None:
    """Add these calls to `app`."""
    hosts = hypervisor.hosts

    @app.get(f"{API_PATH}/nodes")
    def nodes(_: Read[Parameters]) -> Data:
        return Data([serializers.node_resource(each.name, hosts.is_online(each.name)) for each in hosts])

    @app.get(f"{NODE_PATH}/time")
    def get_time(_: Read[NodeParameters]) -> Data:
        now_s = int(time.time())
        return Data({"time": now_s, "localtime": now_s, "timezone": "UTC"})

    @app.get(f"{NODE_PATH}/dns")
    def dns(_: Read[NodeParameters]) -> Data:
        return Data({f"dns{number}": server for number, server in enumerate(hypervisor.name_servers, start=1)})

    @app.get(f"{NODE_PATH}/status")
    def status(_: Read[NodeParameters]) -> Data:
        # Only what haproof reads.
        memory = host.read_memory()
        return Data({"cpuinfo": {"cpus": os.cpu_count()}, "memory": {"total": memory.total, "used": memory.used}})

    @app.get(f"{NODE_PATH}/network")
    def networks(parameters: Read[NetworkListParameters], rights: CallerRights, node: CalledNode) -> Data:
        serialize = serializers.spanning_bridge if hosts.is_cluster else serializers.bridge
        rows = [serialize(bridge, priority) for priority, bridge in enumerate(hypervisor.bridges, start=3)]
        if hosts.is_cluster:
            management = NodeBridge("vmbr0", IPv4Interface(f"{hosts.get(node).address}/24"))
            rows.insert(0, serializers.bridge(management, 2, "eno1"))
        return Data(
            [
                row
                for row in (rows if parameters.type in BRIDGE_TYPES else ())
                if rights.may(f"/sdn/zones/localnetwork/{row['iface']}", "SDN.Audit", "SDN.Use", any_of=True)
            ]
        )

    @app.get(f"{NODE_PATH}/tasks")
    def tasks(parameters: Read[TaskListParameters], rights: CallerRights, node: CalledNode) -> Data:
        is_auditor = rights.may(f"/nodes/{node}", "Sys.Audit")
        visible = [task for task in hypervisor.tasks if task.node == node and (is_auditor or task.user == rights.user)]
        matching = [task for task in reversed(visible) if parameters.matches(task)]
        return Data([serializers.task_list_item(task) for task in matching[:TASKS_MAX]])

    def get_task(upid: str, rights: Rights, node: str) -> Task:
        """The tasks of others need Sys.Audit (pve-manager, PVE/API2/Tasks.pm)."""
        task = hypervisor.tasks.get(upid, node)
        if task.user != rights.user:
            rights.require(f"/nodes/{node}", "Sys.Audit")
        return task

    @app.get(f"{NODE_PATH}/tasks/{{upid}}/status")
    def task_status(parameters: Read[TaskParameters], rights: CallerRights, node: CalledNode) -> Data:
        return Data(serializers.task_status(get_task(parameters.upid, rights, node)))

    @app.get(f"{NODE_PATH}/tasks/{{upid}}/log")
    def task_log(parameters: Read[TaskLogParameters], rights: CallerRights, node: CalledNode) -> Data:
        log = get_task(parameters.upid, rights, node).log or ("no content",)
        lines = [{"n": number, "t": line} for number, line in enumerate(log, start=1)]
        return Data(lines[: parameters.limit or None])
