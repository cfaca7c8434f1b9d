"""Kubernetes 1.30 and Helm 3 from conda-forge's packages, pinned by checksum, in place of their compilation."""

import json
import platform
import shutil
import zipfile
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from io import BytesIO
from pathlib import Path

from lab.mirror import versions
from lab.mirror.command import run
from lab.mirror.recipes import binaries, debs, helm, images, repacking
from lab.mirror.recipes.signing import SigningKey
from lab.mirror.recipes.upstream import checked, fetch
from lab.mirror.recipes.variants import ListedImages
from lab.mirror.store import BuildError, Progress, Recipe

CHANNEL = "https://conda.anaconda.org/conda-forge/linux-64/"
ARCHITECTURE = "x86_64"


@dataclass(frozen=True)
class CondaPackage:
    """The file `stem`.conda, and the programs that are taken from it."""

    stem: str
    sha256: str
    programs: Sequence[str]


@dataclass(frozen=True)
class ReadyPrograms:
    """The programs of `packages` in `bin/`, as if they had been compiled."""

    name: str
    packages: Sequence[CondaPackage]
    url: str = CHANNEL
    needs: Sequence[Recipe] = ()

    def inputs(self) -> bytes:
        """The packages. Their checksums decide the content, wherever it comes from."""
        return json.dumps([asdict(package) for package in self.packages]).encode()

    def build(self, into: Path, made: Mapping[str, Path], progress: Progress) -> None:
        """Download and verify each package, and unpack its programs and licences; raises BuildError."""
        (into / "licences").mkdir()
        for package in self.packages:
            with zipfile.ZipFile(BytesIO(self._download(package))) as archive:
                files = Path(archive.extract(f"pkg-{package.stem}.tar.zst", into))
            wanted = ["info/licenses", *(f"bin/{program}" for program in package.programs)]
            run(["tar", "--extract", "--zstd", "--no-same-owner", "--file", files, "--directory", into, *wanted])
            (into / "info/licenses").rename(into / "licences" / package.stem)
            shutil.rmtree(into / "info")
            files.unlink()
            progress(f"fetched {package.stem}")

    def _download(self, package: CondaPackage) -> bytes:
        url = f"{self.url}{package.stem}.conda"
        try:
            return checked(url, fetch(url), package.sha256)
        except BuildError as error:
            cause = str(error).partition("; ")[0]  # the advice after it is for the source `upstream`
            raise BuildError(
                f"{cause}.\nTry again, or set HAPROOF_LAB_SOURCE=compile to compile {self.name}."
            ) from error


def is_available() -> bool:
    """Whether the packages are for this computer's processor."""
    return platform.machine() == ARCHITECTURE


# Only kubelet is linked dynamically, as in the project's own releases. It needs nothing but glibc 2.17.
KUBERNETES = ReadyPrograms(
    binaries.KUBERNETES.name,
    (
        CondaPackage(
            "kubernetes-client-1.30.3-haa56f51_0",
            "88b0ac855600f255ae60a4c58a11ceee2258e520e3f9d2a90dead86ffe89f1a5",
            ("kubectl",),
        ),
        CondaPackage(
            "kubernetes-node-1.30.3-haa56f51_0",
            "f68ae0e802d5db2bdbdb46b512a7b64fcf3eac339c10330ce77e48ec2581595e",
            ("kubeadm", "kubelet", "kube-proxy"),
        ),
        CondaPackage(
            "kubernetes-server-1.30.3-haa56f51_0",
            "f56586392571c56af013cdf364167ae8dc7d7ab93acc06bab90d5133f62a60f6",
            ("kube-apiserver", "kube-controller-manager", "kube-scheduler"),
        ),
    ),
)
HELM = ReadyPrograms(
    binaries.HELM.name,
    (
        CondaPackage(
            f"kubernetes-helm-{versions.HELM_READY}-h519d9b9_0",
            "fe3c66055645592d83f85603ad03392cb1df5fa205786f6b3dd5e8548009a899",
            ("helm",),
        ),
    ),
)
HELM_PACKAGES = replace(
    helm.HELM, packages=(repacking.repack("helm", binaries.HELM, versions.HELM_READY),), needs=(HELM, SigningKey())
)


def _swap_kubernetes(needs: Sequence[Recipe]) -> tuple[Recipe, ...]:
    return tuple(KUBERNETES if need is binaries.KUBERNETES else need for need in needs)


IMAGES = ListedImages(
    needs=_swap_kubernetes(images.Images().needs),
    images=tuple(
        replace(image, tag=f"v{versions.KUBERNETES_READY}") if image.name in repacking.KUBERNETES_IMAGES else image
        for image in images.IMAGES
    ),
)
PACKAGES = replace(
    debs.KUBERNETES,
    needs=_swap_kubernetes(debs.KUBERNETES.needs),
    packages=tuple(
        repacking.repack(package.name, binaries.KUBERNETES, versions.KUBERNETES_READY)
        if package.name in repacking.KUBERNETES_PACKAGES
        else package
        for package in debs.PACKAGES
    ),
)
