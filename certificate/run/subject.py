"""What a certificate says about the tested target, with one class for each kind of target."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from certificate import existing_site, limits, versions
from certificate.history import figures
from certificate.limits import Limit
from certificate.outlook import Outlook
from certificate.promises import Promise, read
from certificate.record import MachineRecord, PromiseRecord, ScenarioRecord
from certificate.run import front_page
from clients.proxmox import locate_machines
from clients.proxmox_transport import HypervisorError
from common.verdict import Verdict
from environments.model import Environment
from environments.secret import SecretMissing
from existing.cluster.session import SiteSession
from provisioning.any_session import AnySession
from provisioning.session import Session


class Subject:
    """A target that was not opened. `promises_file` is the run's promises.toml."""

    design: Environment | None = None  # only of a target that haproof has built

    def __init__(self, promises_file: Path) -> None:
        self._file = promises_file

    @property
    def has_page_cache(self) -> bool:
        """Whether the tolerances of a page cache apply."""
        return bool(self.design and self.design.page_cache)

    def describe(self) -> dict[str, Any]:
        """The fields of a certificate that describe the target."""
        return {}

    def measure(self) -> dict[str, float]:
        """The figures that no scenario has."""
        return {}

    def list_promises(self, scenarios: Sequence[ScenarioRecord], folder: Path) -> tuple[PromiseRecord, ...]:
        """The promises with the limits of the design; `Record.with_computed_verdicts` adds the verdicts."""
        rows, design_limits = [], self._find_limits()
        for promise in self._read_promises():
            limit, related = design_limits.get(promise.id), [one for one in scenarios if self._shows(one, promise)]
            rows.append(
                PromiseRecord(
                    promise=promise,
                    verdict=Verdict.INCONCLUSIVE,
                    reason="",
                    limit=limit.reason if limit else "",
                    outage_s=figures.find_longest_outage_s(related, folder, limit.service) if limit else None,
                    service=limit.service if limit else "",
                )
            )
        return tuple(rows)

    def _read_promises(self) -> Sequence[Promise]:
        return read(self._file)

    def _find_limits(self) -> Mapping[str, Limit]:
        return {}

    def _shows(self, scenario: ScenarioRecord, promise: Promise) -> bool:
        return promise.id in scenario.promises


class BuiltSubject(Subject):
    """A target that haproof has built. `outlook` has what its scenarios have measured."""

    def __init__(self, promises_file: Path, target: Session, outlook: Outlook) -> None:
        super().__init__(promises_file)
        self._target, self._outlook, self.design = target, outlook, target.environment

    def describe(self) -> dict[str, Any]:
        """Versions and machines are read from the target."""
        return {
            "versions": versions.read_component_versions(self._target),
            "machines": _machines(self._target),
            "shared_parts": limits.list_shared_parts(self._target.environment),
            "warnings": tuple(self._outlook.warnings),
            "nas": limits.describe_nas(self._target.environment),
            "page_cache": limits.describe_page_cache(self._target.environment),
        }

    def measure(self) -> dict[str, float]:
        """The time that WordPress needs for the front page; with a page cache, at MetalLB's address."""
        environment = self._target.environment
        url = f"http://{environment.service_address}/"
        if environment.page_cache:
            return front_page.measure_front_page(url, {"Host": str(environment.wordpress.vip)})
        return front_page.measure_front_page(url)

    def _read_promises(self) -> Sequence[Promise]:
        return limits.mark_unbuilt(read(self._file), self._target.environment)

    def _find_limits(self) -> Mapping[str, Limit]:
        return limits.find_design_limits(self._target.environment)


class SiteSubject(Subject):
    """An existing site. The same drills are evidence for all of its promises."""

    def __init__(self, promises_file: Path, site: SiteSession) -> None:
        super().__init__(promises_file)
        self._site = site

    def describe(self) -> dict[str, Any]:
        """As it was discovered."""
        return existing_site.describe_site(self._site, self._file)

    def _read_promises(self) -> Sequence[Promise]:
        return existing_site.read_site_promises(self._file, self._site.facts)

    def _find_limits(self) -> Mapping[str, Limit]:
        return existing_site.find_site_limits(self._site.facts)

    def _shows(self, scenario: ScenarioRecord, promise: Promise) -> bool:
        return bool(scenario.promises)


def create_subject(target: AnySession | None, promises_file: Path, outlook: Outlook) -> Subject:
    """The subject for this kind of target."""
    if target is None:
        return Subject(promises_file)
    if isinstance(target, SiteSession):
        return SiteSubject(promises_file, target)
    return BuiltSubject(promises_file, target.require_built(), outlook)


def _machines(target: Session) -> tuple[MachineRecord, ...]:
    """The machines and their current state at the hypervisor."""
    try:
        vms = target.hypervisor.vms()
    except (HypervisorError, SecretMissing):
        vms = {}
    hosts = locate_machines(target.environment, vms) if target.environment.hypervisor.hosts else {}
    return tuple(
        MachineRecord(
            name=machine.name,
            role=machine.role,
            addresses={network: str(address) for network, address in machine.addresses.items()},
            state=vms[machine.vmid].status if machine.vmid in vms else "unknown",
            host=hosts.get(machine, ""),
        )
        for machine in target.environment.machines
    )
