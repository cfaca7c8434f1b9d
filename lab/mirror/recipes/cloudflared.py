"""The real cloudflared, compiled from its Go module, in a package like that of Cloudflare's repository."""

from pathlib import Path

from lab.mirror import versions
from lab.mirror.recipes.binaries import GoPrograms
from lab.mirror.recipes.debs import Package, Repository
from lab.mirror.recipes.signing import SigningKey

TOOLCHAIN = "go1.27.3"  # newer than the Go that Kubernetes 1.30 is compiled with; go downloads it as a module


class Cloudflared(GoPrograms):
    """Go programs that need a newer compiler than the others."""

    def inputs(self) -> bytes:
        """Those of every Go program, and the compiler's version."""
        return super().inputs() + TOOLCHAIN.encode()

    def _environment(self, work: Path) -> dict[str, str]:
        return super()._environment(work) | {"GOTOOLCHAIN": TOOLCHAIN}


PROGRAM = Cloudflared(
    "cloudflared",
    {"cloudflared": "github.com/cloudflare/cloudflared/cmd/cloudflared"},
    ldflags=f"-s -w -X main.Version={versions.CLOUDFLARED}",
    busy=True,
)
PACKAGE = Package(
    "cloudflared",
    versions.CLOUDFLARED,
    "Cloudflare Tunnel client",
    {"usr/bin/cloudflared": (PROGRAM.name, "cloudflared")},
)
CLOUDFLARED = Repository("cloudflare/deb", (PACKAGE,), "cloudflare-packages", (PROGRAM, SigningKey()))
