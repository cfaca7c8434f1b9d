"""Builds all content of the mirror that is missing; independent parts in parallel."""

import shutil
import threading
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from pathlib import Path

from common.statusline import LINE, Status, format_duration
from lab.mirror.recipes import binaries, kubernetes_1_36, kubernetes_1_37, ready
from lab.mirror.recipes.cloudflared import CLOUDFLARED
from lab.mirror.recipes.debian13 import Template13
from lab.mirror.recipes.debs import KUBERNETES
from lab.mirror.recipes.helm import HELM, Charts
from lab.mirror.recipes.images import Images
from lab.mirror.recipes.manifests import Manifests
from lab.mirror.recipes.portable import MYSQL
from lab.mirror.recipes.template import Template
from lab.mirror.recipes.upstream import FetchedImages, FetchedLicences, FetchedManifests, FetchedPackages
from lab.mirror.recipes.virtual import IMAGE, VirtualTemplate
from lab.mirror.store import BuildError, Cache, Progress, Recipe, builds, key
from lab.paths import Paths

ADDRESS = "172.31.0.1"  # the hypervisor's, in the cluster network of the baseline design
URL = f"http://{ADDRESS}"
SOURCES = ("build", "upstream", "compile")  # `compile` is `build` without ready programs
LATER_PARTS = {kubernetes_1_36.MINOR: kubernetes_1_36.PARTS, kubernetes_1_37.MINOR: kubernetes_1_37.PARTS}
MINORS = ("1.30", *LATER_PARTS)  # of Kubernetes; a mirror is built for one of them, by default the first
INCLUDES = {kubernetes_1_37.MINOR: kubernetes_1_36.MINOR}  # a mirror for an upgrade also has the version before it
REPOSITORIES = ("packages", "containerd-packages", MYSQL.name, HELM.name, Charts.name, CLOUDFLARED.name)


@dataclass(frozen=True)
class Assembly:
    """One folder with links to all parts: `packages/PATH manifests template registry licences/NAME`."""

    needs: Sequence[Recipe]
    name: str = "content"

    def inputs(self) -> bytes:
        """The layout; the parts have inputs of their own."""
        return b"packages/PATH manifests template registry licences"

    def build(self, into: Path, made: Mapping[str, Path], progress: Progress) -> None:
        """Link the parts and their licences."""
        made = {**made, **{old: made[new] for old, new in kubernetes_1_37.SUCCESSORS.items() if new in made}}
        for name in ("manifests", "template"):
            (into / name).symlink_to(made[name])
        (into / "packages").mkdir()
        for name in made.keys() & REPOSITORIES:
            for top in made[name].iterdir():
                if top.name != "licences":
                    (into / "packages" / top.name).symlink_to(top)
        (into / "registry").symlink_to(made["images"] / "registry")
        (into / "licences").mkdir()
        for name, path in made.items():
            if (path / "licences").is_dir():
                (into / "licences" / name).symlink_to(path / "licences")


def assembly(source: str, kubernetes: str = MINORS[0]) -> Assembly:
    """The content of a source (see `SOURCES`) for a version of Kubernetes; raises BuildError for an unknown one."""
    if kubernetes not in MINORS:
        raise BuildError(f"the lab has no Kubernetes {kubernetes!r}; expected one of: {', '.join(MINORS)}")
    if source in SOURCES and kubernetes in LATER_PARTS:
        if source == "upstream":
            raise BuildError(f'the lab has Kubernetes {kubernetes} only with source = "build"')
        return Assembly((Template13(URL), *LATER_PARTS[kubernetes], MYSQL, CLOUDFLARED))
    if source in ("build", "compile"):
        is_ready = source == "build" and ready.is_available()
        parts = (
            (ready.IMAGES, ready.PACKAGES, ready.HELM_PACKAGES, Charts(needs=(ready.HELM,)))
            if is_ready
            else (Images(), KUBERNETES, HELM, Charts())
        )
        return Assembly((Template(URL), *parts, MYSQL, CLOUDFLARED, Manifests()))
    if source == "upstream":
        fetched = (FetchedImages(), FetchedPackages(), FetchedManifests(), FetchedLicences())
        return Assembly((Template(URL), *fetched, MYSQL, HELM, Charts(), CLOUDFLARED))
    raise BuildError(f"the lab has no source {source!r}; expected one of: {', '.join(SOURCES)}")


def recipes(source: str = "build", kubernetes: str = MINORS[0]) -> list[Recipe]:
    """Every recipe once, after those that it needs; the last one links to all others."""
    found: dict[str, Recipe] = {}

    def visit(recipe: Recipe) -> None:
        for need in recipe.needs:
            visit(need)
        found.setdefault(recipe.name, recipe)

    visit(assembly(source, kubernetes))
    return list(found.values())


def is_built(paths: Paths | None = None, source: str = "build", kubernetes: str = MINORS[0]) -> bool:
    """Whether everything is in the cache. False if this computer lacks the programs to find out."""
    try:
        return _is_whole(builds(paths or Paths.default()).folder / key(assembly(source, kubernetes)))
    except BuildError:
        return False


def _is_whole(assembled: Path) -> bool:
    """Whether no link in the content leads to a removed entry."""
    return assembled.is_dir() and all(path.exists() for path in assembled.rglob("*"))


def build(progress: Progress, paths: Paths | None = None, source: str = "build", kubernetes: str = MINORS[0]) -> Path:
    """Build what is missing and return the folder with links to everything (see `Assembly`); raises BuildError.

    Two recipes compile at a time, so that one fills the cores while the other downloads, configures or links. Recipes
    that mostly download run beside them.
    """
    cache, ordered = builds(paths or Paths.default()), recipes(source, kubernetes)
    started, latest = time.monotonic(), f"Kubernetes {kubernetes}"

    def status() -> Status:
        return Status("building the lab's mirror: ", latest, f", {format_duration(time.monotonic() - started)}")

    def report(line: str) -> None:
        nonlocal latest
        latest = line
        progress(f"[{time.monotonic() - started:5.0f} s] {line}")

    assembled = cache.folder / key(ordered[-1])
    with cache.building(), LINE.showing(status):
        if assembled.is_dir() and not _is_whole(assembled):
            shutil.rmtree(assembled)  # a part was removed manually
        return assembled if assembled.is_dir() else build_all(cache, ordered, report)


def build_virtual_template(progress: Progress, paths: Paths | None = None) -> Path:
    """Build the disk image of virtual machines, if it is missing, and return its path; raises BuildError.

    It is not part of what the mirror serves: most labs have no virtual machines.
    """
    return builds(paths or Paths.default()).ensure(VirtualTemplate(URL), {}, progress) / IMAGE


class NotBegun(BuildError):
    """A recipe did not start, because another one had failed or the run was stopped."""


def build_all(cache: Cache, ordered: Sequence[Recipe], progress: Progress) -> Path:
    """Build `ordered` recipes and return the folder of the last one, which can use the results of all others.

    After the first failure or a Ctrl-C, no other recipe starts, and running ones stop after their current step.
    """
    ended = threading.Event()

    def report(line: str) -> None:
        if ended.is_set():
            raise NotBegun(line)
        progress(line)

    def ensure(recipe: Recipe, before: Mapping[str, Future[Path]]) -> Path:
        made = {name: future.result() for name, future in before.items()}
        if ended.is_set():
            raise NotBegun(recipe.name)
        try:
            return cache.ensure(recipe, made, report)
        except BaseException:
            ended.set()  # immediately: another thread must not start its next recipe first
            raise

    with ThreadPoolExecutor(2) as compiling, ThreadPoolExecutor(1) as fetching:
        waiting: dict[str, Future[Path]] = {}
        for recipe in ordered:
            names = list(waiting) if recipe is ordered[-1] else [need.name for need in recipe.needs]
            # No deadlock: each lane keeps this order, and a recipe waits only for earlier ones.
            lane = compiling if recipe.needs or isinstance(recipe, binaries.GoPrograms) else fetching
            waiting[recipe.name] = lane.submit(ensure, recipe, {name: waiting[name] for name in names})
        try:
            for done in as_completed(waiting.values()):
                # Several may have finished: report the one that failed, not those that did not start because of it.
                if not isinstance(done.exception(), NotBegun):
                    done.result()
        except BaseException:
            ended.set()
            progress("giving up as soon as what is being made can be left")
            raise
        return waiting[ordered[-1].name].result()
