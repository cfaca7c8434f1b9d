"""Where software comes from: apt repositories and Kubernetes manifests."""

from typing import Annotated, Self

from pydantic import Field, model_validator

from environments.sections.base import Section
from environments.sections.values import Url

Sha256 = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]


class AptSource(Section):
    """An apt repository and its signing key. For a flat repository, leave out `suite` and `components`."""

    url: Annotated[Url, Field(description="address of the repository")]
    key_url: Annotated[Url, Field(description="address of the repository's signing key")]
    key_sha256: Annotated[
        str | None,
        Field(
            pattern=r"^([0-9a-f]{64}|file:/.+)$",
            description="SHA-256 of the key, or `file:PATH` for a list of accepted digests; if absent, the first "
            "build pins the key",
        ),
    ] = None
    suite: Annotated[str, Field(description="suite; `/` for a flat repository")] = "/"
    components: Annotated[
        tuple[str, ...], Field(description="components of the suite; none for a flat repository")
    ] = ()

    @property
    def index_url(self) -> str:
        """The address of the folder with `InRelease`, without a final slash (sources.list(5))."""
        folder = self.suite.removeprefix("./") if self.suite.endswith("/") else f"dists/{self.suite}"
        return f"{str(self.url).rstrip('/')}/{folder.strip('/')}".rstrip("/")

    @model_validator(mode="after")
    def _is_protected(self) -> Self:
        """Root installs these packages: an attacker who replaces the key on its way controls the machines."""
        if self.key_url.scheme == "http" and self.key_sha256 is None:
            raise ValueError(
                'expected an https URL as key_url, or key_sha256 = "DIGEST" beside it: over http, the key can be '
                "replaced on its way. `curl KEY_URL | sha256sum` prints the digest"
            )
        return self


class Manifest(Section):
    """A Kubernetes manifest. The build rejects a download whose digest differs."""

    url: Annotated[Url, Field(description="address of the manifest")]
    sha256: Annotated[Sha256, Field(description="SHA-256 of the manifest")]
