"""Which remote things the pending steps of a build need, and the check of each."""

import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from posixpath import basename

import cloudflare

from clients.cloudflare import Account
from clients.local_state import State
from clients.proxmox_transport import HypervisorError
from clients.redfish import RedfishClient, RedfishError
from common.errors import ActionFailed
from environments.model import Bmc, Environment, Machine, Manifest
from environments.roles import Role
from provisioning.actions.addons import download_manifest, name_flannel_image
from provisioning.actions.machines import MachineContext, TemplateMade, published_checksum
from provisioning.actions.package_keys import list_sources
from provisioning.nodes import packages
from provisioning.remote.apt import Repository
from provisioning.remote.findings import Problem, blaming, require_file
from provisioning.remote.registry import check_image

LOG = logging.getLogger(__name__)
CONTROLLER_TIMEOUT_S = 8
KUBEADM_IMAGES = {"etcd": "registry.k8s.io/etcd", "dns": "registry.k8s.io/coredns/coredns"}
REFUSALS = (400, 401, 403, 404)  # of Cloudflare's API: the token, the account or the zone is wrong
Check = Callable[[], object]  # raises Problem


def list_remote_errors(context: MachineContext) -> list[str]:
    """What would certainly stop this build, each with its setting; logs the rest. Raises HypervisorError."""
    vms = context.hypervisor.vms()
    new = [machine for machine in context.machines if machine.vmid not in vms]
    try:
        needs_image = context.environment.hypervisor.template.vmid not in vms and not TemplateMade(context).has_image()
    except HypervisorError:  # the storage is wrong, which the check of the hypervisor reports
        needs_image = True
    problems = Needs(context.environment, context.shell.state, new, needs_image).find_problems()
    if warnings := [str(problem) for problem in problems if not problem.is_certain]:
        LOG.warning("warning: these settings could not be confirmed:\n- %s", "\n- ".join(warnings))
    return [str(problem) for problem in problems if problem.is_certain]


@dataclass(frozen=True)
class Needs:
    """What the `new` machines need, the cloud image if the build `needs_image`, and the hosts' power controllers."""

    environment: Environment
    state: State
    new: Collection[Machine]
    needs_image: bool

    def find_problems(self) -> list[Problem]:
        """Run all checks at the same time; changes nothing but the saved apt keys and manifests."""
        checks = [*self._of_hosts(), *self._of_packages(), *self._of_cluster(), *self._of_edge()]
        with ThreadPoolExecutor(len(checks) or 1) as pool:
            return [*{str(problem): problem for problem in pool.map(_run, checks) if problem}.values()]

    def _creates(self, *roles: Role) -> bool:
        return any(machine.role in roles for machine in self.new)

    def _of_hosts(self) -> Iterator[Check]:
        hypervisor = self.environment.hypervisor
        if self.needs_image:
            image, checksum = str(hypervisor.template.image_url), hypervisor.template.image_checksum
            yield partial(require_file, "hypervisor.template.image_url", image)
            if checksum.startswith("url:"):
                yield partial(_check_checksum, checksum.removeprefix("url:"), basename(image))
        yield from (partial(_check_controller, name, host.bmc) for name, host in hypervisor.hosts.items() if host.bmc)

    def _of_packages(self) -> Iterator[Check]:
        kubernetes, helm = self.environment.kubernetes, self.environment.helm
        minors = {"Kubernetes": kubernetes.version}
        if kubernetes.containerd:
            minors["containerd"] = kubernetes.containerd.version
        for used in list_sources(self.environment):
            if any(machine in self.new for machine in used.machines):
                repository = Repository(used)
                yield partial(repository.check_key, self.state)
                yield partial(repository.check_packages, packages.BY_SOURCE[used.name], minors.get(used.name, ""))
                if used.section == "kubernetes":
                    yield partial(self._check_kubernetes_images, repository)
        if helm and self.environment.first_control_plane in self.new:
            for name, url in helm.repositories.items():
                yield partial(require_file, f"helm.repositories.{name}", f"{str(url).rstrip('/')}/index.yaml")

    def _of_cluster(self) -> Iterator[Check]:
        environment = self.environment
        if self._creates(Role.CONTROL_PLANE, Role.WORKER):
            yield partial(self._check_manifest, "kubernetes.cni.manifest", environment.kubernetes.cni.manifest)
            yield partial(self._check_manifest, "metallb.manifest", environment.metallb.manifest)
            flannel = name_flannel_image(environment.kubernetes.cni)
            yield partial(check_image, "kubernetes.cni.version", flannel, self._mirrors)
        if self._creates(Role.WORKER):
            yield partial(check_image, "wordpress.image", environment.wordpress.image, self._mirrors)
        if self._creates_cluster:
            for name, tag in environment.kubernetes.image_tags.items():
                yield partial(
                    check_image, f"kubernetes.image_tags.{name}", f"{KUBEADM_IMAGES[name]}:{tag}", self._mirrors
                )

    def _of_edge(self) -> Iterator[Check]:
        if self.environment.edge and self._creates(Role.TUNNEL):
            yield partial(_check_account, Account(self.environment))

    @property
    def _creates_cluster(self) -> bool:
        return all(machine in self.new for machine in self.environment.with_role(Role.CONTROL_PLANE))

    @property
    def _mirrors(self) -> Mapping[str, str]:
        kubernetes = self.environment.kubernetes
        registries = (*packages.REGISTRIES, name_flannel_image(kubernetes.cni).partition("/")[0])
        return dict.fromkeys(registries, str(kubernetes.registry_mirror)) if kubernetes.registry_mirror else {}

    def _check_kubernetes_images(self, repository: Repository) -> None:
        """A new cluster gets the newest release of the packages."""
        if self._creates_cluster:
            release = repository.find_newest("kubelet", self.environment.kubernetes.version)
            key = "kubernetes.registry_mirror" if self._mirrors else "kubernetes.version"
            for name in ("apiserver", "controller-manager", "scheduler", "proxy"):
                check_image(key, f"registry.k8s.io/kube-{name}:v{release}", self._mirrors)

    def _check_manifest(self, key: str, manifest: Manifest) -> None:
        try:
            with blaming(key, str(manifest.url)):
                documents = download_manifest(manifest, self.state)
        except Problem as problem:  # always certain: this computer applies the manifest, so it needs the file itself
            raise Problem(key, problem.text) from problem
        pods = [each["spec"]["template"]["spec"] for each in documents if each["kind"] in ("DaemonSet", "Deployment")]
        images = {each["image"] for pod in pods for each in (*pod["containers"], *pod.get("initContainers", ()))}
        for image in sorted(images):
            check_image(key, image, self._mirrors)


def _run(check: Check) -> Problem | None:
    try:
        check()
    except Problem as problem:
        return problem
    return None


def _check_checksum(url: str, filename: str) -> None:
    with blaming("hypervisor.template.image_checksum", url):
        published_checksum(url, filename)


def _check_controller(host: str, bmc: Bmc) -> None:
    """Never an error: only drills need a controller."""
    try:
        RedfishClient(bmc, CONTROLLER_TIMEOUT_S).power()
    except RedfishError as error:
        raise Problem(f"hypervisor.hosts.{host}.bmc", str(error), is_certain=False) from error


def _check_account(account: Account) -> None:
    """Reads with each permission. Whether the token may also edit shows only when it does."""
    refusals = []
    reads: tuple[Check, ...] = (
        account.tunnels,
        account.records,
        account.providers,
        account.applications,
        partial(account.service_token, account.environment.tag),
    )
    for read in reads:
        try:
            read()
        except ActionFailed as error:
            if isinstance(error.__cause__, cloudflare.APIStatusError) and error.__cause__.status_code in REFUSALS:
                refusals.append(error.reason)
            elif not refusals:
                raise Problem("edge", error.reason, is_certain=False) from error
    if len(refusals) == len(reads):
        raise Problem("edge.api_token", f"no request with it is accepted. {refusals[0]}")
    if refusals:
        raise Problem("edge.api_token, .account_id or .zone_id", "\n  ".join(refusals))
