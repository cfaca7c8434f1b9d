"""/version and /cluster: its hosts, and what is on them."""

from typing import Annotated

from fastapi import FastAPI

from lab.api import serializers
from lab.api.parameters import Parameters, Read, Vmid, one_of
from lab.api.responses import Data
from lab.api.rights import CalledNode, CallerRights
from lab.api.routes import API_PATH, CLUSTER_PATH
from lab.pve.cluster import RELEASE, VERSIONS, Cluster
from lab.pve.errors import parameter_error
from lab.pve.hosts import SINGLE_ADDRESS

VERSION, REPOSITORY_ID = VERSIONS[RELEASE], "0123456789abcdef"
CLUSTER_NAME = "lab"


class ResourceListParameters(Parameters):
    """GET /cluster/resources."""

    type: Annotated[str, one_of("vm", "storage", "node", "sdn")] | None = None


class NextIdParameters(Parameters):
    """GET /cluster/nextid."""

    vmid: Vmid | None = None


def add_calls(app: FastAPI, cluster: Cluster) -> None:
    """Add these calls to `app`."""
    hypervisor, hosts = cluster.hypervisor, cluster.hosts

    @app.get(f"{API_PATH}/version")
    def get_version(_: Read[Parameters]) -> Data:
        return Data({"version": VERSIONS[cluster.release], "release": cluster.release, "repoid": REPOSITORY_ID})

    @app.get(f"{CLUSTER_PATH}/resources")
    def resources(parameters: Read[ResourceListParameters], rights: CallerRights) -> Data:
        rows = []
        if parameters.type in (None, "vm"):
            for machine in rights.visible(hypervisor.inventory):
                row = serializers.vm_resource(machine, hypervisor.refreshed_resources.get(machine.vmid), machine.node)
                state = cluster.ha.get_state(machine.vmid) or (
                    "queued" if cluster.ha.is_managed(machine.vmid) else None
                )
                rows.append({**row, "hastate": state} if state else row)
        if parameters.type in (None, "node"):
            for host in hosts:
                row = serializers.node_resource(host.name, hosts.is_online(host.name))
                state = cluster.ha.get_node_state(host.name)
                rows.append({**row, "hastate": state} if state else row)
        if parameters.type in (None, "storage"):
            usage, is_active = hypervisor.storage.usage(), hypervisor.storage.is_active
            rows += [
                serializers.storage_resource(
                    storage, usage, host.name, hosts.is_online(host.name) and is_active(storage.name)
                )
                for host in hosts
                for storage in hypervisor.storage.definitions.values()
                if rights.may(f"/storage/{storage.name}", "Datastore.Audit")
            ]
        return Data(rows)

    @app.get(f"{CLUSTER_PATH}/status")
    def status(_: Read[Parameters], node: CalledNode) -> Data:
        rows = [
            {
                "id": f"node/{host.name}",
                "type": "node",
                "name": host.name,
                "nodeid": host.number if hosts.is_cluster else 0,
                "ip": host.address if hosts.is_cluster else SINGLE_ADDRESS,
                "online": int(hosts.is_online(host.name)),
                "local": int(host.name == node),
                "level": "",
            }
            for host in hosts
        ]
        whole = {"id": "cluster", "type": "cluster", "name": CLUSTER_NAME, "nodes": len(hosts), "version": len(hosts)}
        return Data([{**whole, "quorate": int(hosts.is_quorate)}, *rows] if hosts.is_cluster else rows)

    @app.get(f"{CLUSTER_PATH}/nextid")
    def next_id(parameters: Read[NextIdParameters]) -> Data:
        if parameters.vmid is not None and parameters.vmid in hypervisor.inventory:
            raise parameter_error({"vmid": f"VM {parameters.vmid} already exists"})
        # A string, though the schema says integer.
        return Data(str(parameters.vmid or hypervisor.inventory.next_id()))
