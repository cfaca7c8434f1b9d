"""Verifies the certificate of a BMC. A factory certificate is self-signed and does not match the host name."""

import re
import ssl
from hashlib import sha256
from pathlib import Path
from typing import Any

import requests
from requests.adapters import HTTPAdapter
from urllib3.util import create_urllib3_context

from environments.model import Bmc

CERTIFICATE = re.compile(f"{ssl.PEM_HEADER}.+?{ssl.PEM_FOOTER}", re.DOTALL)


class _Adapter(HTTPAdapter):
    """Verifies by a fingerprint, or else without the stricter rules of Python 3.13, which home-made CAs break."""

    def __init__(self, fingerprint: str | None) -> None:
        self._fingerprint = fingerprint
        super().__init__()

    def init_poolmanager(self, *arguments: Any, **options: Any) -> None:
        super().init_poolmanager(*arguments, **(options | self._create_options()))

    def proxy_manager_for(self, proxy: str, **options: Any) -> Any:
        return super().proxy_manager_for(proxy, **options, **self._create_options())

    def _create_options(self) -> dict[str, Any]:
        if self._fingerprint:
            return {"assert_fingerprint": self._fingerprint}
        return {"ssl_context": create_urllib3_context(verify_flags=0)}


def send_verified(bmc: Bmc, pinned: str | None, method: str, url: str, **options: Any) -> requests.Response:
    """Send one request; verify the certificate by the fingerprint `pinned`, else by a CA. Raises RequestException."""
    with requests.Session() as session:
        session.mount("https://", _Adapter(pinned))
        verify = False if pinned else bmc.ca or True
        return session.request(method, url, verify=verify, allow_redirects=False, **options)


def read_fingerprint(bmc: Bmc, timeout_s: float) -> str:
    """The SHA-256 of the controller's certificate; empty if no certificate can be read. Sends no password."""
    address = (bmc.url.host or "").strip("[]"), bmc.url.port or 443
    try:
        return _digest(ssl.get_server_certificate(address, timeout=timeout_s))
    except OSError:
        return ""


def is_in_file(bmc: Bmc, fingerprint: str) -> bool:
    """Whether the file `ca` contains the certificate with this fingerprint, which then counts as pinned."""
    text = Path(bmc.ca).read_text(errors="replace") if bmc.ca and not bmc.fingerprint else ""
    return fingerprint in map(_digest, CERTIFICATE.findall(text))


def explain_distrust(bmc: Bmc, error: Exception, seen: str) -> str:
    """Why the certificate with the fingerprint `seen` was refused, and the setting that accepts the certificate."""
    if bmc.fingerprint:
        why = "it has another fingerprint"
    elif re.search("mismatch|doesn't match", str(error)):
        why = f"it does not name {bmc.url.host}"
    elif re.search("expired|not yet valid", str(error)):
        why = "it is not valid today"
    else:
        why = "its signer is unknown"
    remedy = f'if the controller itself shows this SHA-256, set fingerprint = "{seen}" in' if seen else "set `ca` of"
    return f"the certificate of {bmc.url} is not accepted: {why}; {remedy} that bmc"


def _digest(certificate: str) -> str:
    return sha256(ssl.PEM_cert_to_DER_cert(certificate)).hexdigest()
