"""Reads and switches the power of a host through its management controller, by Redfish (DMTF DSP0266)."""

import re
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any
from urllib.parse import urljoin, urlsplit

import requests
from requests.auth import HTTPBasicAuth
from tenacity import Retrying, retry_if_exception_type, stop_after_attempt, wait_fixed

from clients import bmc_trust
from common.errors import ActionFailed
from environments.model import Bmc

SYSTEMS = "/redfish/v1/Systems"
RESET = "#ComputerSystem.Reset"
ON, OFF = "On", "Off"  # of PowerState; during a change, the value is PoweringOn or PoweringOff
TIMEOUT_S = 30  # controllers are slow
READ_ATTEMPTS, PAUSE_S = 3, 2.0
REDIRECTS_MAX = 5
NOT_NOW = frozenset({400, 408, 409, 429})  # besides 5xx; iLO and iDRAC refuse a change soon after another change


class RedfishError(ActionFailed):
    """A controller does not respond, or refuses; the message says what to check."""


class ControllerBusy(RedfishError):
    """A controller refuses a request, but may accept a later retry."""


class ControllerSilent(ControllerBusy):
    """A controller does not respond; the request may have taken effect."""


@dataclass(frozen=True)
class RedfishClient:
    """The system that a controller manages. Every method raises RedfishError; only reads are retried."""

    bmc: Bmc
    timeout_s: float = TIMEOUT_S
    _pins: list[str] = field(default_factory=list, init=False, compare=False)  # found in `ca`

    def power(self) -> str:
        """ON, OFF, or a transitional state."""
        return str(self._request("GET", self._system).get("PowerState"))

    def switch_off(self) -> None:
        """Cut the power at once, as if the plug were pulled."""
        self._reset("ForceOff")

    def switch_on(self) -> None:
        """Start the host only in the state OFF: controllers refuse a power-on in other states."""
        if self.power() == OFF:
            self._reset("On")

    def _reset(self, kind: str) -> None:
        try:
            target = str(self._request("GET", self._system)["Actions"][RESET]["target"])
        except (KeyError, TypeError) as error:
            raise RedfishError(f"{self.bmc.url} cannot switch the power: its system has no action {RESET}") from error
        self._request("POST", target, {"ResetType": kind})

    @cached_property
    def _system(self) -> str:
        """The path of the system: the path in the URL, or else the path of the controller's only system."""
        if (path := self.bmc.url.path or "").startswith(f"{SYSTEMS}/") and path != f"{SYSTEMS}/":
            return path
        members = self._request("GET", SYSTEMS).get("Members") or []
        paths = [str(member.get("@odata.id")) for member in members if isinstance(member, dict)]
        if len(paths) != 1:
            found = ", ".join(paths) or "none"
            raise RedfishError(f"{self.bmc.url} has {len(paths)} systems ({found}); add the host's path to the URL")
        return paths[0]

    def _request(self, method: str, path: str, body: dict[str, str] | None = None) -> dict[str, Any]:
        retrying = Retrying(
            stop=stop_after_attempt(READ_ATTEMPTS if method == "GET" else 1),
            wait=wait_fixed(PAUSE_S),
            retry=retry_if_exception_type(ControllerBusy),
            reraise=True,
        )
        return retrying(self._request_once, method, path, body)

    def _request_once(self, method: str, path: str, body: dict[str, str] | None) -> dict[str, Any]:
        for _ in range(REDIRECTS_MAX + 1):
            # Only the path of a link or a redirect counts: the password goes to no other address.
            url = urljoin(str(self.bmc.url), f"/{urlsplit(path).path.lstrip('/')}")
            reply = self._send(method, url, body)
            if not reply.is_redirect:
                break
            path = urljoin(url, reply.headers["Location"])
            if urlsplit(path).hostname != urlsplit(url).hostname:
                raise RedfishError(f"{self.bmc.url} redirects to another host, {path}; check `url` of that bmc")
            if reply.status_code == requests.codes.see_other:  # the request was carried out
                method, body = "GET", None
        document = _parse(reply)
        if reply.status_code in (requests.codes.unauthorized, requests.codes.forbidden):
            # Supermicro also responds with 403 if a licence is missing.
            reason = f". The controller says: {message}" if (message := _explain(document)) else ""
            raise RedfishError(
                f"{self.bmc.url} refuses {self.bmc.user} ({reply.status_code}); check that user's role, and the "
                f"password in {self.bmc.password}{reason}"
            )
        if reply.status_code >= requests.codes.multiple_choices:
            is_busy = reply.status_code in NOT_NOW or reply.status_code >= requests.codes.server_error
            kind = ControllerBusy if is_busy else RedfishError
            raise kind(f"{method} {url}: {reply.status_code} {_explain(document) or reply.reason}")
        return document

    def _send(self, method: str, url: str, body: dict[str, str] | None) -> requests.Response:
        try:
            return bmc_trust.send_verified(
                self.bmc,
                self._pins[-1] if self._pins else self.bmc.fingerprint,
                method,
                url,
                json=body,
                auth=HTTPBasicAuth(self.bmc.user.encode(), self.bmc.password.reveal().encode()),  # as UTF-8
                headers={"Accept": "application/json", "OData-Version": "4.0"},
                timeout=self.timeout_s,
            )
        except requests.RequestException as error:
            is_tls = isinstance(error, requests.exceptions.SSLError)  # also if a busy controller ends the handshake
            if not (is_tls and re.search("certificate|fingerprint", str(error), re.IGNORECASE)):
                raise ControllerSilent(f"{self.bmc.url} does not answer ({type(error).__name__})") from error
            seen = bmc_trust.read_fingerprint(self.bmc, self.timeout_s)
            if seen in self._pins or not bmc_trust.is_in_file(self.bmc, seen):
                kind = RedfishError if seen else ControllerBusy
                raise kind(bmc_trust.explain_distrust(self.bmc, error, seen)) from error
        self._pins.append(seen)
        return self._send(method, url, body)


def _parse(reply: requests.Response) -> dict[str, Any]:
    """The JSON object in a response; empty if the response has no object, as after an action."""
    try:
        document = reply.json()
    except ValueError:
        return {}
    return document if isinstance(document, dict) else {}


def _explain(document: dict[str, Any]) -> str:
    """The message of an error response; the top-level message often only points to the details."""
    match document:
        case {"error": {"@Message.ExtendedInfo": [{"Message": str(message)}, *_]}}:
            return message
        case {"error": {"@Message.ExtendedInfo": [{"MessageId": str(name)} | {"MessageID": str(name)}, *_]}}:
            return name  # HPE's iLO sends no text
        case {"error": {"message": str(message)}}:
            return message
    return ""
