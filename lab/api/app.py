"""The FastAPI application: authentication, error responses, and the calls by resource."""

import re

from fastapi import Depends, FastAPI, Request
from fastapi.concurrency import run_in_threadpool
from fastapi.responses import JSONResponse
from starlette.exceptions import HTTPException

from lab.api import access, backup, ha, migration, node, qemu, storage
from lab.api import cluster as cluster_calls
from lab.api.auth import Auth
from lab.api.parameters import read_values
from lab.api.responses import error_response
from lab.api.rights import Rights
from lab.api.routes import API_PATH
from lab.pve.cluster import Cluster
from lab.pve.driver import DriverError
from lab.pve.errors import PveError
from lab.pve.hypervisor import EmulatedHypervisor

UNREACHABLE_S = 3.0  # until a host that passes a call on gives up on ARP
# The ends of the paths of calls that change something and need no quorum.
WITHOUT_QUORUM = ("/stop", "/shutdown", "/reset", "/suspend", "/resume", "/agent/ping")


async def _find_node(hypervisor: EmulatedHypervisor, request: Request) -> str:
    """The host that answers a call; raises PVE's error if it is down, or does not have the VM of the path."""
    hosts = hypervisor.hosts
    address = (request.scope.get("server") or ("",))[0]
    name = request.path_params.get("node", "localhost")
    if name == "localhost":
        return next((host.name for host in hosts if host.address == address), hypervisor.node)
    if name not in hosts:
        raise PveError(
            500,
            f"hostname lookup '{name}' failed - failed to get address info for: {name}: Name or service not known",
        )
    if not hosts.get(name).is_up:
        await run_in_threadpool(hosts.clock.wait, UNREACHABLE_S)
        hosts.check_up(name)
    vmid = request.path_params.get("vmid", "")
    if hosts.is_cluster and re.fullmatch(r"[1-9][0-9]{2,8}", vmid):
        hypervisor.inventory.get(int(vmid), name)
    return str(name)


def create_app(cluster: Cluster, auth: Auth) -> FastAPI:
    """The Proxmox VE API of all hosts of `cluster`, for callers that `auth` knows."""
    hypervisor = cluster.hypervisor

    async def authorize(request: Request) -> None:
        request.state.user = auth.authenticate(request)
        privileges = {**auth.privileges, **(auth.cluster_privileges if hypervisor.hosts.is_cluster else {})}
        request.state.rights = Rights(request.state.user, privileges, hypervisor.pool_of)
        # `permissions.json` has `{volume}` where FastAPI's route has `{volume:path}`.
        path = request.scope["route"].path.removeprefix(API_PATH).replace(":path}", "}")
        request.state.rights.check_call(f"{request.method} {path}", await read_values(request))
        request.state.node = await _find_node(hypervisor, request)
        if request.method != "GET" and not path.endswith(WITHOUT_QUORUM):
            hypervisor.hosts.check_quorum()

    app = FastAPI(title="haproof lab", dependencies=[Depends(authorize)], openapi_url=None, redirect_slashes=False)

    @app.exception_handler(PveError)
    async def on_pve_error(_: Request, error: PveError) -> JSONResponse:
        return error_response(error)

    @app.exception_handler(DriverError)
    @app.exception_handler(OSError)
    async def on_lab_error(_: Request, error: Exception) -> JSONResponse:
        return error_response(PveError(500, str(error)))

    @app.exception_handler(HTTPException)
    async def on_http_error(request: Request, error: HTTPException) -> JSONResponse:
        if error.status_code not in (404, 405):  # a body that cannot be read
            return error_response(PveError(error.status_code, str(error.detail)))
        try:
            auth.authenticate(request)  # PVE authenticates before it looks for the path
        except PveError as pve_error:
            return error_response(pve_error)
        call = f"{request.method} {request.url.path.removeprefix(API_PATH)}"
        return error_response(PveError(501, f"Method '{call}' not implemented"))

    access.add_calls(app)
    cluster_calls.add_calls(app, cluster)
    ha.add_calls(app, cluster)
    node.add_calls(app, hypervisor)
    storage.add_calls(app, hypervisor)
    qemu.add_calls(app, cluster)
    migration.add_calls(app, cluster)
    backup.add_calls(app, cluster)
    return app
