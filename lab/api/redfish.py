"""The BMC of each host of a cluster: the part of Redfish (DMTF DSP0266) that reads and switches its power."""

import base64
import hmac
import json
from typing import Any

from fastapi import FastAPI, Request, Response
from fastapi.concurrency import run_in_threadpool
from fastapi.responses import JSONResponse, RedirectResponse
from starlette.exceptions import HTTPException

from lab.api import quirks
from lab.pve.cluster import Cluster
from lab.pve.hosts import Host

USER = "haproof"
PORT = 443
ROOT = "/redfish/v1"
SYSTEMS = f"{ROOT}/Systems"
SYSTEM_ID = "System.Embedded.1"  # each maker has its own: clients must read it from the collection
SYSTEM = f"{SYSTEMS}/{SYSTEM_ID}"
ACTION = "ComputerSystem.Reset"
RESET = f"{SYSTEM}/Actions/{ACTION}"
RESET_TYPES = ("On", "ForceOff")
HEADERS = {"OData-Version": "4.0"}


class RedfishError(Exception):
    """An error response; `key` is that of a message in DMTF's registry Base."""

    def __init__(self, status: int, key: str, message: str, *arguments: str) -> None:
        super().__init__(message)
        message_id = f"Base.1.16.{key}"
        details = {"MessageId": message_id, "Message": message, "MessageArgs": arguments, "MessageSeverity": "Critical"}
        body = {"error": {"code": message_id, "message": message, "@Message.ExtendedInfo": [details]}}
        challenge = {"WWW-Authenticate": 'Basic realm="Redfish"'} if status == 401 else {}
        self.response = JSONResponse(body, status, HEADERS | challenge)


def _resource(path: str, schema: str, name: str, **properties: Any) -> JSONResponse:
    return JSONResponse({"@odata.id": path, "@odata.type": schema, "Name": name, **properties}, headers=HEADERS)


async def _read_reset_type(request: Request) -> str:
    """The parameter of a reset; raises RedfishError."""
    if not request.headers.get("content-type", "").startswith("application/json"):
        raise RedfishError(415, "HeaderInvalid", "The body must be application/json.", "Content-Type")
    try:
        body = json.loads(await request.body())
    except ValueError:
        body = None
    if not isinstance(body, dict):
        raise RedfishError(400, "MalformedJSON", "The body is no JSON object.")
    for name in body.keys() - {"ResetType"}:
        raise RedfishError(400, "ActionParameterUnknown", f"{ACTION} has no parameter {name}.", ACTION, name)
    if "ResetType" not in body:
        raise RedfishError(400, "ActionParameterMissing", f"{ACTION} needs ResetType.", ACTION, "ResetType")
    value = str(body["ResetType"])
    if value not in RESET_TYPES:
        message = f"{value} is no allowable value of ResetType."
        raise RedfishError(400, "ActionParameterValueNotInList", message, value, "ResetType", ACTION)
    return value


def _report_power(host: Host, its_quirks: quirks.Quirks | None, now_s: float) -> str:
    """PowerState, which is `On` long before Proxmox VE answers; raises RedfishError."""
    if its_quirks and its_quirks.is_busy():
        raise RedfishError(503, "ServiceTemporarilyUnavailable", "The service is busy.", "1")
    is_late = bool(its_quirks and its_quirks.is_late(now_s))
    return "Off" if (host.power == "off") != is_late else "On"


def create_app(cluster: Cluster, password: str, *, with_quirks: bool = False) -> FastAPI:
    """The service of all BMCs: the address that a request was sent to says which host it means."""
    app = FastAPI(title="haproof lab BMC", openapi_url=None, redirect_slashes=False)
    expected = b"Basic " + base64.b64encode(f"{USER}:{password}".encode())
    clock, quirks_of = cluster.hosts.clock, {quirks.HOST: quirks.Quirks()} if with_quirks else {}

    def authenticate(request: Request) -> Host:
        if not hmac.compare_digest(request.headers.get("authorization", "").encode(), expected):
            raise RedfishError(401, "NoValidSession", "The user or the password is wrong or missing.")
        return next(host for host in cluster.hosts if host.bmc_address == request.scope["server"][0])

    @app.exception_handler(RedfishError)
    async def on_redfish_error(_: Request, error: RedfishError) -> JSONResponse:
        return error.response

    @app.exception_handler(HTTPException)
    async def on_http_error(request: Request, error: HTTPException) -> JSONResponse:
        if error.status_code != 405:
            return RedfishError(404, "InvalidURI", f"There is no {request.url.path}.", request.url.path).response
        response = RedfishError(405, "OperationNotAllowed", f"{request.method} is not allowed here.").response
        response.headers.update(error.headers or {})
        return response

    @app.get("/redfish")
    def versions() -> JSONResponse:
        return JSONResponse({"v1": f"{ROOT}/"}, headers=HEADERS)

    @app.get(ROOT)
    @app.get(f"{ROOT}/")
    def service_root() -> JSONResponse:  # needs no credentials
        properties = {"Id": "RootService", "RedfishVersion": "1.17.0", "Systems": {"@odata.id": SYSTEMS}}
        return _resource(f"{ROOT}/", "#ServiceRoot.v1_15_0.ServiceRoot", "Root Service", **properties)

    @app.get(SYSTEMS)
    @app.get(f"{SYSTEMS}/")
    def systems(request: Request) -> Response:
        if authenticate(request).name in quirks_of and request.url.path == SYSTEMS:
            return RedirectResponse(f"{SYSTEMS}/", 308)  # like iLO 4
        members = {"Members": [{"@odata.id": SYSTEM}], "Members@odata.count": 1}
        return _resource(SYSTEMS, "#ComputerSystemCollection.ComputerSystemCollection", "Systems", **members)

    @app.get(SYSTEM)
    def system(request: Request) -> JSONResponse:
        host = authenticate(request)
        return _resource(
            SYSTEM,
            "#ComputerSystem.v1_20_0.ComputerSystem",
            "System",
            Id=SYSTEM_ID,
            SystemType="Physical",
            HostName=host.name,
            PowerState=_report_power(host, quirks_of.get(host.name), clock.now_s()),
            Actions={f"#{ACTION}": {"target": RESET, "ResetType@Redfish.AllowableValues": RESET_TYPES}},
        )

    @app.post(RESET)
    async def reset(request: Request) -> Response:
        host = authenticate(request)
        switches_on = await _read_reset_type(request) == "On"
        # The standard lets a service accept this. Some real ones do not, so clients must look at PowerState first.
        if switches_on == (host.power != "off"):
            message = f"The system is {'on' if switches_on else 'off'} already."
            raise RedfishError(409, "ResourceInUse", message)
        if host.name in quirks_of and not quirks_of[host.name].accept(clock.now_s(), switches_on=switches_on):
            raise RedfishError(400, "ResourceInStandby", "The system is not ready for this reset.")
        await run_in_threadpool(cluster.power_on if switches_on else cluster.power_off, host.name)
        return Response(status_code=204, headers=HEADERS)

    return app
