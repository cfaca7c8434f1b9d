"""Sends requests to Proxmox VE's API, with retries, and turns failures into messages."""

import logging
import re
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import requests
from proxmoxer import AuthenticationError, ProxmoxAPI, ResourceException
from pydantic import HttpUrl
from urllib3.connection import HTTPConnection
from urllib3.exceptions import NewConnectionError

from common.background import raise_if_interrupted
from common.errors import ActionFailed
from common.poll import DeadlineExceeded, NotYet, repeat
from common.tls_adapter import PrivateCaAdapter
from environments.model import Hypervisor

LOG = logging.getLogger(__name__)
# Errors about a lock, but no other timeout: "VM quit/powerdown failed - got timeout" must not be retried.
# A task that got its lock in the end prints OK after that line.
LOCKED = re.compile(
    r"can't lock file|is locked|got lock request timeout|trying to acquire (cfs )?lock(?!.*\bOK\b)", re.IGNORECASE
)
# Status codes of a proxy when the API is down, and of Proxmox VE when a node is (595 to 597 come from AnyEvent::HTTP).
# Proxmox VE's own 500 mostly means a rejected request, which a retry does not change.
NOT_REACHED = (503, 595)
CUT_OFF = (502, 504, 596, 597)
IDEMPOTENT = ("get", "put")
CONNECT_TIMEOUT_S = 2  # if there is another address to try
# A host without power closes no connection. With these options, a request to such a host fails after 8 s.
TCP_KEEPALIVE = {"TCP_KEEPIDLE": 2, "TCP_KEEPINTVL": 2, "TCP_USER_TIMEOUT": 8000}
# The address that responded last, by the addresses of a cluster: each new client would wait for a dead host again.
_RESPONDING: dict[tuple[HttpUrl, ...], HttpUrl] = {}
# Exceptions from parsing an unexpected response.
PARSE_ERRORS = (LookupError, TypeError, ValueError, AttributeError, ArithmeticError, RecursionError)


@dataclass(frozen=True)
class RetryPolicy:
    """Timeouts for requests to an API, in seconds.

    `response_timeout_s`: for one response; proxmoxer's default of 5 is too short for a busy host. `retry_timeout_s`:
    for retries while the API is down or a lock is taken; parallel clones wait for the storage's lock (see
    ionos-cloud/cluster-api-provider-proxmox#389 and bpg/terraform-provider-proxmox#995). `pause_s`: between retries.
    """

    response_timeout_s: float = 60
    retry_timeout_s: float = 300
    pause_s: float = 2


class HypervisorError(ActionFailed):
    """A request or a task failed; the message says where, why, and what to do."""


class TokenRejected(HypervisorError):
    """The API responds, and does not accept the token."""


class _TransientError(Exception):
    """An error that may be temporary; `no_effect`: the request certainly changed nothing."""

    def __init__(self, cause: str, *, no_effect: bool) -> None:
        self.no_effect = no_effect
        super().__init__(cause)


class _NoResponseError(_TransientError):
    """An address of the API does not respond."""


class _Adapter(PrivateCaAdapter):
    """Verifies certificates without the stricter rules of Python 3.13, which reject every CA of Proxmox VE.

    CAs from before March 2026 have no key usage, and `pvecm updatecerts` keeps these CAs (pve-cluster, b9b8383).
    """

    def __init__(self, *, keepalive: bool = False) -> None:
        self._socket_options = [*HTTPConnection.default_socket_options]
        if keepalive:
            known = {getattr(socket, name): value for name, value in TCP_KEEPALIVE.items() if hasattr(socket, name)}
            self._socket_options += [(socket.IPPROTO_TCP, option, value) for option, value in known.items()]
            self._socket_options.append((socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1))
        super().__init__()

    def init_poolmanager(self, *arguments: Any, **options: Any) -> None:
        super().init_poolmanager(*arguments, socket_options=self._socket_options, **options)


class Transport:
    """A connection with an API token, which unlike a ticket does not expire. Requests raise HypervisorError.

    Transient errors are retried for a while, unless the request may have taken effect and is not idempotent. If an
    address of a cluster does not respond, the next address is used.
    """

    def __init__(
        self, description: Hypervisor, retry_policy: RetryPolicy | None = None, *, read_only: bool = False
    ) -> None:
        self.description = description
        self.read_only = read_only
        self.retry_policy = retry_policy or RetryPolicy()
        self._apis = {url: self._connect(url) for url in description.api_urls}
        self._has_responded = False  # before the first response, the address is probably wrong: no retries

    @property
    def api_url(self) -> HttpUrl:
        """The address that requests go to."""
        return _RESPONDING.get(self.description.api_urls, self.description.api_url)

    def _call(self, base: Callable[[], str], method: str, path: str, parameters: dict[str, Any]) -> Any:
        """A request to `path` below `base`, which is called for each attempt."""
        what = f"{method.upper()} {path} on {self.api_url}"
        if method != "get":
            if self.read_only:
                raise HypervisorError(f"{what} was not sent: with --no-build, changes to machines need --chaos NAME")
            LOG.info("%s %s", method.upper(), path)
        logged: set[str] = set()
        timeout_s = self.retry_policy.retry_timeout_s

        def attempt() -> Any:
            if method != "get":
                raise_if_interrupted()
            try:
                return self._send(base(), method, path, parameters)
            except _TransientError as error:
                if not (error.no_effect or method in IDEMPOTENT):
                    raise HypervisorError(
                        f"{what}: {error}; not retried, because it may have taken effect. Run the same command again "
                        "to continue"
                    ) from error
                if timeout_s and str(error) not in logged:
                    LOG.warning("%s: %s; retrying for %g s", what, error, timeout_s)
                logged.add(str(error))
                raise NotYet(str(error)) from error

        try:
            return repeat(what, attempt, timeout_s=timeout_s, interval_s=self.retry_policy.pause_s)
        except DeadlineExceeded as error:
            raise HypervisorError(
                f"{what}: {error.last_state}, for {timeout_s:g} s; check the host's load, "
                "its tasks, and the services pveproxy and pvedaemon"
            ) from error

    def _send(self, base: str, method: str, path: str, parameters: dict[str, Any]) -> Any:
        """One attempt at each address, until an address responds; raises HypervisorError and _TransientError."""
        urls = self.description.api_urls
        untried = len(urls)
        while True:
            url, untried = self.api_url, untried - 1
            try:
                return self._once(self._apis[url](base), method, path, parameters)
            except _NoResponseError as error:
                _RESPONDING[urls] = urls[(urls.index(url) + 1) % len(urls)]
                if untried and (error.no_effect or method in IDEMPOTENT):
                    continue
                if self._has_responded or not isinstance(error.__cause__, requests.exceptions.ConnectionError):
                    raise
                where, cause = ", ".join(map(str, urls)), type(error.__cause__).__name__
                raise HypervisorError(
                    f"{where} does not answer ({cause}); check hypervisor.api_url, and that it is up"
                ) from error

    def _connect(self, url: HttpUrl) -> ProxmoxAPI:
        address, (user, _, token_name) = urlsplit(str(url)), self.description.token_id.partition("!")
        timeout_s, has_others = self.retry_policy.response_timeout_s, len(self.description.api_urls) > 1
        api = ProxmoxAPI(
            address.hostname,
            port=address.port or 443,
            user=user,
            token_name=token_name,
            token_value=self.description.token.reveal(),
            verify_ssl=self.description.ca or True,
            timeout=(min(CONNECT_TIMEOUT_S, timeout_s), timeout_s) if has_others else timeout_s,
        )
        api._store["session"].mount("https://", _Adapter(keepalive=has_others))  # proxmoxer has no adapter option
        return api

    def _get(self, path: str, /, **parameters: Any) -> Any:
        """Read `path` below the root of the API."""
        return self._call(lambda: "", "get", path, parameters)

    def _once(self, base: Any, method: str, path: str, parameters: dict[str, Any]) -> Any:
        """One attempt; raises HypervisorError, and _TransientError for errors that may be temporary."""
        where = self.api_url
        try:
            answer = getattr(base(path), method)(**parameters)
        except requests.exceptions.RequestException as error:
            if "certificate is not valid for" in str(error):
                raise HypervisorError(
                    f"{where} has a certificate for other names; set hypervisor.api_url to one of them (on Proxmox VE: "
                    "openssl x509 -noout -ext subjectAltName -in /etc/pve/local/pve-ssl.pem)"
                ) from error
            if "CERTIFICATE_VERIFY_FAILED" in str(error):
                raise HypervisorError(
                    f"{where} has a certificate that is not signed by {self.description.ca or 'a CA of this system'}; "
                    "set hypervisor.ca to the CA that signed it (Proxmox VE's own: /etc/pve/pve-root-ca.pem), or leave "
                    "it out for a public CA"
                ) from error
            if "X509" in str(error):
                raise self._unusable_ca(error) from error
            cause = f"the API does not answer ({type(error).__name__})"
            raise _NoResponseError(cause, no_effect=_never_sent(error)) from error
        except OSError as error:
            raise self._unusable_ca(error) from error
        except AuthenticationError as error:
            raise HypervisorError(f"{where} rejects {self.description.token_id}: {error}") from error
        except ResourceException as error:
            self._has_responded = True
            raise self._convert_response_error(error, method, path) from error
        except PARSE_ERRORS as error:
            raise self._unexpected_response(f"{method.upper()} {path}") from error
        self._has_responded = True
        # proxmoxer returns this for a body that is not JSON
        if isinstance(answer, dict) and isinstance(answer.get("errors"), bytes):
            raise self._unexpected_response(f"{method.upper()} {path}")
        return answer

    def _convert_response_error(self, error: ResourceException, method: str, path: str) -> Exception:
        where = self.api_url
        if error.status_code == 401:
            return TokenRejected(
                f"{where} rejects the token {self.description.token_id} (401); check hypervisor.token_id, and the "
                f"secret in {self.description.token}"
            )
        reason = f"{error.status_code} {error.status_message}: {error.content}".strip().replace("\n", " ")
        reason += f" {error.errors}" if error.errors else ""
        if error.status_code in (*NOT_REACHED, *CUT_OFF):
            return _TransientError(reason, no_effect=error.status_code in NOT_REACHED)
        if LOCKED.search(reason):
            return _TransientError(reason, no_effect=True)
        if "hostname lookup" in reason:  # Proxmox VE's answer for a node that does not exist
            reason += "; check hypervisor.node"
        return HypervisorError(f"{method.upper()} {path} on {where}: {reason}")

    def _unusable_ca(self, error: OSError) -> HypervisorError:
        return HypervisorError(
            f"hypervisor.ca ({self.description.ca}) is not a usable CA certificate ({error}); correct it in the "
            "environment file"
        )

    def _unexpected_response(self, call: str) -> HypervisorError:
        return HypervisorError(
            f"{self.api_url} returned something that Proxmox VE does not ({call}); check "
            "hypervisor.api_url, and any proxy in between"
        )

    @contextmanager
    def _parsing(self, call: str) -> Iterator[None]:
        """Raise HypervisorError if the block cannot parse a response; the message names the response by `call`."""
        try:
            yield
        except PARSE_ERRORS as error:
            raise self._unexpected_response(call) from error


def _never_sent(error: requests.exceptions.RequestException) -> bool:
    """Whether there was no connection, so that the request had no effect."""
    if isinstance(error, requests.exceptions.ConnectTimeout):
        return True
    cause = error.args[0] if error.args else None
    return isinstance(getattr(cause, "reason", None), NewConnectionError)
