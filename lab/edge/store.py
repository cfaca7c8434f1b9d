"""The resources of the emulated Cloudflare account, in one JSON file: tunnels, DNS records, Access."""

import json
import uuid
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from common.atomic_file import write_bytes
from lab.edge import ADDRESS, ZONE_FOLDER

Resource = dict[str, Any]
KINDS = ("tunnels", "records", "identity_providers", "policies", "apps", "service_tokens")


def format_now() -> str:
    """The current time in the API's format."""
    return datetime.now(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")


class Store:
    """The account's resources by kind and id, and the key that Access signs with.

    It has no lock: only the coroutines of one event loop use it.
    """

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._path = folder / "cloudflare.json"
        self._resources: dict[str, dict[str, Resource]] = {kind: {} for kind in KINDS}
        if self._path.exists():
            self._resources |= json.loads(self._path.read_text())
        self.key = _load_signing_key(folder / "access.key")
        self._names = folder / ZONE_FOLDER / "hosts"
        self._names.parent.mkdir(exist_ok=True)
        self._publish_names()

    def all(self, kind: str) -> list[Resource]:
        """All resources of a kind, oldest first."""
        return list(self._resources[kind].values())

    def get(self, kind: str, identifier: str) -> Resource | None:
        """The resource with this id, if it exists."""
        return self._resources[kind].get(identifier)

    def add(self, kind: str, resource: Resource) -> Resource:
        """Add a resource with a new id and its creation time."""
        created = {"id": str(uuid.uuid4()), "created_at": format_now(), **resource}
        return self.put(kind, created)

    def put(self, kind: str, resource: Resource) -> Resource:
        """Add or replace a resource."""
        self._resources[kind][resource["id"]] = resource
        self._save()
        return resource

    def remove(self, kind: str, identifier: str) -> None:
        """Delete a resource."""
        del self._resources[kind][identifier]
        self._save()

    def _save(self) -> None:
        write_bytes(self._path, json.dumps(self._resources).encode(), mode=0o600)
        self._publish_names()

    def _publish_names(self) -> None:
        """Tell the name server the proxied hosts, which all have the edge's address."""
        text = "".join(f"{ADDRESS} {record['name']}\n" for record in self.all("records") if record["proxied"])
        if not self._names.exists() or self._names.read_text() != text:
            write_bytes(self._names, text.encode())


def _load_signing_key(path: Path) -> rsa.RSAPrivateKey:
    if not path.exists():
        new_key = rsa.generate_private_key(65537, 2048)
        encoding, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
        write_bytes(path, new_key.private_bytes(encoding, form, serialization.NoEncryption()), mode=0o600)
    key = serialization.load_pem_private_key(path.read_bytes(), None)
    assert isinstance(key, rsa.RSAPrivateKey)
    return key
