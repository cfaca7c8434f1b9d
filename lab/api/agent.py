"""/nodes/{node}/qemu/{vmid}/agent: what the guest agent reports."""

from fastapi import FastAPI

from lab.api import serializers
from lab.api.parameters import Read, VmParameters
from lab.api.responses import Data
from lab.api.routes import VM_PATH
from lab.pve.hypervisor import EmulatedHypervisor


def add_calls(app: FastAPI, hypervisor: EmulatedHypervisor) -> None:
    """Add these calls to `app`."""
    agent = hypervisor.agent

    @app.post(f"{VM_PATH}/agent/ping")
    def ping(parameters: Read[VmParameters]) -> Data:
        agent.ping(parameters.vmid)
        return Data({"result": {}})

    @app.get(f"{VM_PATH}/agent/network-get-interfaces")
    def interfaces(parameters: Read[VmParameters]) -> Data:
        return Data({"result": [serializers.interface(one) for one in agent.interfaces(parameters.vmid)]})

    @app.get(f"{VM_PATH}/agent/get-host-name")
    def host_name(parameters: Read[VmParameters]) -> Data:
        return Data({"result": {"host-name": agent.host_name(parameters.vmid)}})
