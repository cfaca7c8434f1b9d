"""Asks a registry whether it has an image (OCI Distribution Specification), as containerd will."""

import re
from collections.abc import Mapping

import requests

from provisioning.remote.findings import ABSENT, TIMEOUT_S, Problem, blaming

DOCKER_HUB = "docker.io"
MANIFEST_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)


def locate_manifest(image: str, mirrors: Mapping[str, str]) -> str:
    """The URL of an image's manifest; `mirrors` has the addresses that replace registries."""
    name, _, digest = image.partition("@")
    registry, _, rest = name.partition("/")
    if not rest or not re.search(r"[.:]|^localhost$", registry):
        registry, rest = DOCKER_HUB, name
    repository, _, tag = rest.partition(":")
    if registry == DOCKER_HUB and "/" not in repository:
        repository = f"library/{repository}"
    path = f"v2/{repository}/manifests/{digest or tag or 'latest'}"
    if registry in mirrors:
        return f"{mirrors[registry].rstrip('/').removesuffix('/v2')}/{path}?ns={registry}"
    return f"https://{'registry-1.' if registry == DOCKER_HUB else ''}{registry}/{path}"


def check_image(key: str, image: str, mirrors: Mapping[str, str]) -> None:
    """Raise Problem unless anyone may pull the image. Docker Hub does not count HEAD requests as pulls."""
    url, headers = locate_manifest(image, mirrors), {"Accept": ", ".join(MANIFEST_TYPES)}
    registry = url.partition("/v2/")[0]
    with blaming(key, f"{image} at {registry}"):
        reply = requests.head(url, headers=headers, timeout=TIMEOUT_S, allow_redirects=True)
        if reply.status_code == requests.codes.unauthorized and (token := _request_token(reply)):
            headers["Authorization"] = f"Bearer {token}"
            reply = requests.head(reply.url, headers=headers, timeout=TIMEOUT_S, allow_redirects=True)
        if reply.status_code in ABSENT:
            raise Problem(key, f"{registry} has no image {image}")
        reply.raise_for_status()


def _request_token(refusal: requests.Response) -> str:
    """An anonymous token; empty if the registry offers none."""
    challenge = refusal.headers.get("WWW-Authenticate", "")
    fields = dict(re.findall(r'(realm|service|scope)="([^"]*)"', challenge))
    if not challenge.lower().startswith("bearer ") or "realm" not in fields:
        return ""
    match requests.get(fields.pop("realm"), params=fields, timeout=TIMEOUT_S).json():
        case {"token": str(token)} | {"access_token": str(token)}:
            return token
    return ""
