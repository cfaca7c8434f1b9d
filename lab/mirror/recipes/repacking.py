"""Describes programs, packages and images of another version by those of Kubernetes 1.30."""

from dataclasses import replace

from packaging.version import Version

from lab.mirror import versions
from lab.mirror.recipes import binaries, debs, helm, images
from lab.mirror.recipes.binaries import GoPrograms
from lab.mirror.recipes.debs import Package
from lab.mirror.recipes.images import Image

PACKAGES = {package.name: package for package in (*debs.PACKAGES, *helm.PACKAGES)}
IMAGES = {image.name: image for image in images.IMAGES}
KUBERNETES_PACKAGES = ("kubectl", "kubelet", "kubeadm")
KUBERNETES_IMAGES = tuple(name for name in IMAGES if name.startswith("kube-"))
# Upstream's packages of 1.32 and later do not depend on these (kubernetes/release, cmd/krel/templates/latest).
DROPPED_IN, DROPPED_DEPENDENCIES = Version("1.32"), frozenset({"conntrack", "cri-tools", "ethtool", "iproute2"})


def describe_kubernetes(version: str, released: str) -> GoPrograms:
    """The recipe that compiles this release from `modules/kubernetes-1.MINOR`."""
    minor = Version(version).minor
    ldflags = binaries.KUBERNETES.ldflags.replace(versions.KUBERNETES, version)
    ldflags = ldflags.replace(versions.KUBERNETES_DATE, released).replace("gitMinor=30", f"gitMinor={minor}")
    return replace(binaries.KUBERNETES, name=f"kubernetes-1.{minor}", ldflags=ldflags)


def repack(name: str, recipe: GoPrograms, version: str) -> Package:
    """The package `name`, with those of its programs that `recipe` has, and the dependencies of that version."""
    package = PACKAGES[name]
    programs = {path: (recipe.name, each) for path, (_, each) in package.programs.items() if each in recipe.programs}
    if name in KUBERNETES_PACKAGES and Version(version) >= DROPPED_IN:
        kept = tuple(each for each in package.depends if each.split()[0] not in DROPPED_DEPENDENCIES)
        package = replace(package, depends=kept)
    return replace(package, version=f"{version}-{versions.PACKAGE_REVISION}", programs=programs)


def retag(name: str, recipe: GoPrograms, tag: str) -> Image:
    """The image `name`, with the programs of `recipe`."""
    programs = {path: (recipe.name, program) for path, (_, program) in IMAGES[name].programs.items()}
    return replace(IMAGES[name], tag=tag, programs=programs)
