"""Faults: how to inject each of them, and how to undo it. Undoing a fault that is not there changes nothing.

A fault that is injected over SSH expires by itself: a systemd timer on the machine is set first. A fault that is
injected over the Proxmox VE API is undone through the journal (`chaos.faults.journal`), if need be by another process.
"""

import math
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, ClassVar, Self

from chaos.faults import hosts, scripts
from chaos.faults.selection import suggest_names
from clients.proxmox import ProxmoxClient, parse_cards
from clients.redfish import OFF
from clients.ssh import HostKeyChanged, Unreachable
from common import background
from common.errors import ActionFailed, CommandError
from common.parallel import in_parallel
from common.poll import DeadlineExceeded, NotYet, poll
from environments.layout import NAME, NAMESPACE
from environments.model import Machine
from environments.placement import select_managed
from environments.roles import Role
from environments.target import Target, get_hosts
from provisioning.actions.hosts import MOVE_TIMEOUT_S
from provisioning.any_session import AnySession

if TYPE_CHECKING:
    from provisioning.session import Session

# A machine may still boot, or be cut off until its own timer undoes the fault.
REACHABLE_TIMEOUT_S = 240
COMMAND_TIMEOUT_S = REQUEST_TIMEOUT_S = 30


class NoSuchFault(CommandError):
    """No fault has this name; the message suggests similar ones."""


@dataclass(frozen=True)
class FaultTarget:
    """A machine that a fault hits, the machines that it is cut off from, and after how long the fault expires there."""

    machine: Machine
    peers: tuple[Machine, ...] = ()
    expires_s: float = 300.0


@dataclass(frozen=True)
class PendingHeal:
    """A fault that must still be undone, the VMID of its machine, and the host if it has hit one.

    A machine without a VM has the VMID 0, and its `name`.
    """

    fault: str
    vmid: int
    host: str = ""
    name: str = ""

    @property
    def label(self) -> str:
        """Its machine, for messages."""
        return self.name or f"VM {self.vmid}"


@dataclass(frozen=True)
class FaultKind:
    """A kind of fault: how to inject it into a machine, and how to undo it.

    `name` is what drills and the command line call it. `takes_down`: the machine is down while the fault lasts.
    A fault that `hits_host` hits all machines of one `host`.
    """

    name: str
    takes_down: bool = field(default=False, kw_only=True)
    host: str = field(default="", kw_only=True)
    hits_host: ClassVar[bool] = False
    needs_healing: ClassVar[bool] = False

    def on(self, host: str) -> Self:
        """The same fault, aimed at a host."""
        return replace(self, host=host) if host else self

    def list_machines_to_heal(self, targets: Sequence[FaultTarget]) -> list[Machine]:
        """The machines for which `heal` is called."""
        return list(dict.fromkeys(machine for target in targets for machine in self.affected_machines(target)))

    def affected_machines(self, target: FaultTarget) -> tuple[Machine, ...]:
        """The machines on which something must be undone."""
        return (target.machine,) if self.needs_healing else ()

    def explain_absence(self, environment: Target) -> str:
        """Why a target with this file lacks what the fault hits; empty if it may have that."""
        return ""

    def unsupported_reason(self, session: AnySession, machine: Machine) -> str:
        """Why the fault cannot be injected into this machine; empty if it can."""
        return ""

    def instruct(self, environment: Target, *, healing: bool) -> str:
        """What a person must do now to inject the fault or to undo it; empty if nothing."""
        return ""

    def await_start(self, session: AnySession, targets: Sequence[FaultTarget]) -> float | None:
        """Wait for a fault whose start haproof cannot time; returns that moment, else None. Raises ActionFailed."""
        return None

    def inject_all(self, session: AnySession, targets: Sequence[FaultTarget]) -> None:
        """Inject it into all targets at once; raises what `inject` raises."""
        in_parallel(targets, partial(self.inject, session))

    def inject(self, session: AnySession, target: FaultTarget) -> None:
        """Raises ActionFailed and ApiException."""
        raise NotImplementedError

    def heal(self, session: AnySession, machine: Machine) -> None:
        """Undo the fault; raises ActionFailed and ApiException."""

    def find_leftover(self, session: AnySession, machine: Machine) -> str:
        """What `heal` has left of the fault, in one line; empty if nothing. Raises what `heal` raises."""
        return ""

    def manual_fix(self, environment: Target, machine: Machine) -> str:
        """How to undo the fault manually."""
        return ""


@dataclass(frozen=True)
class HypervisorFault(FaultKind):
    """A fault that the hypervisor injects and undoes."""

    do: Callable[[ProxmoxClient, Machine], None]
    undo: Callable[[ProxmoxClient, Machine], None]
    takes_down: bool = field(default=True, kw_only=True)
    needs_healing = True

    def inject(self, session: AnySession, target: FaultTarget) -> None:
        """Returns when the hypervisor's task has finished."""
        self.do(session.hypervisor, target.machine)

    def heal(self, session: AnySession, machine: Machine) -> None:
        """Waits for power tasks that still run on the machine: the process that started them may be dead."""
        session.hypervisor.wait_for_power_tasks(machine.vmid)
        self.undo(session.hypervisor, machine)
        if machine in select_managed(session.environment):
            session.hypervisor.start(machine.vmid)  # it may still run, although Proxmox HA was asked to stop it

    def find_leftover(self, session: AnySession, machine: Machine) -> str:
        """The machine's power state, or its disconnected network cards."""
        if (state := session.hypervisor.power(machine.vmid)) != "running":
            return f"it is {state}"
        config = session.hypervisor.config(machine.vmid)
        cards = [f"net{index}" for index in parse_cards(config) if "link_down=1" in str(config[f"net{index}"])]
        return f"its network cards are disconnected: {', '.join(cards)}" if cards else ""

    def manual_fix(self, environment: Target, machine: Machine) -> str:
        """With Proxmox VE's own commands."""
        return f"qm start {machine.vmid}; qm resume {machine.vmid}; then remove link_down from its network cards"


class PowerFault(HypervisorFault):
    """A power cut. Proxmox HA stops a machine of its own up to two rounds after the request."""

    def await_start(self, session: AnySession, targets: Sequence[FaultTarget]) -> float | None:
        """Stop such a machine first; the fault starts when it was last seen running. Raises ActionFailed."""
        managed = [target.machine for target in targets if target.machine in select_managed(session.environment)]
        if not managed:
            return None
        hypervisor, running_s = session.hypervisor, time.monotonic()
        stopping = background.start(partial(in_parallel, managed, partial(self.do, session.hypervisor)))

        def stopped() -> bool:
            nonlocal running_s
            asked_s = time.monotonic()
            if all(hypervisor.power(machine.vmid) == "running" for machine in managed):
                running_s = asked_s
                return stopping.done()
            return True

        poll("the stop by Proxmox HA", stopped, timeout_s=math.inf, interval_s=0.2)  # `stopping` has a time limit
        stopping.result()
        return running_s

    def inject_all(self, session: AnySession, targets: Sequence[FaultTarget]) -> None:
        """Data nodes go first. The stops are never at the same instant, and a later one could save the last writes."""
        super().inject_all(session, [target for target in targets if target.machine.role is Role.NDB_DATA])
        super().inject_all(session, [target for target in targets if target.machine.role is not Role.NDB_DATA])

    def inject(self, session: AnySession, target: FaultTarget) -> None:
        """Returns when the hypervisor's task has finished."""
        if target.machine not in select_managed(session.environment):
            super().inject(session, target)


class HangFault(HypervisorFault):
    """The machine is paused, and its clock too: afterwards the clock is behind by the duration of the fault."""

    def heal(self, session: AnySession, machine: Machine) -> None:
        """Also lets the machine set its clock at once: otherwise timesyncd may wait for 34 minutes."""
        super().heal(session, machine)
        with suppress(Unreachable):  # another fault may still cut it off
            # The lab's containers have the clock of their host, and no timesyncd.
            session.shell.check(machine, scripts.SET_CLOCK, timeout_s=COMMAND_TIMEOUT_S)


@dataclass(frozen=True)
class ShellFault(FaultKind):
    """A fault that a script injects over SSH. First it stores `heal_script` there, and sets a timer that runs it.

    `precheck` prints why the machine does not support the fault, `leftover_check` what is left of it after healing:
    one line, or nothing. All scripts may contain the placeholders of `scripts.fill_placeholders`. If `mutual`, the
    fault is also injected into the machines that the target is cut off from.
    """

    inject_script: str
    heal_script: str
    precheck: str
    leftover_check: str = "true"
    mutual: bool = field(default=False, kw_only=True)

    def affected_machines(self, target: FaultTarget) -> tuple[Machine, ...]:
        """With `mutual`, also the machines that it is cut off from."""
        return (target.machine, *(target.peers if self.mutual else ()))

    def unsupported_reason(self, session: AnySession, machine: Machine) -> str:
        """The first line that `precheck` prints on the machine."""
        return self.explain_absence(session.environment) or self._read_line(session, machine, self.precheck)

    def inject_all(self, session: AnySession, targets: Sequence[FaultTarget]) -> None:
        """A machine has one filter, so a peer of several targets gets one for all of them."""
        if not (self.mutual and len(targets) > 1):
            super().inject_all(session, targets)
            return
        others = {target.machine: target.peers for target in targets}
        for peer in dict.fromkeys(peer for target in targets for peer in target.peers):
            others[peer] = tuple(target.machine for target in targets if peer in target.peers)
        expires_s = targets[0].expires_s
        in_parallel(list(others), lambda machine: self._inject_into(session, machine, others[machine], expires_s))

    def inject(self, session: AnySession, target: FaultTarget) -> None:
        """Sets the timer first: from then on the fault expires, whatever happens to this process."""
        self._inject_into(session, target.machine, target.peers, target.expires_s)
        if self.mutual:
            for peer in target.peers:
                self._inject_into(session, peer, (target.machine,), target.expires_s)

    def _inject_into(self, session: AnySession, machine: Machine, peers: Sequence[Machine], expires_s: float) -> None:
        macs = [card.mac for peer in peers for card in parse_cards(session.hypervisor.config(peer.vmid)).values()]
        inject_script = scripts.fill_placeholders(self.inject_script, session.environment, macs)
        session.shell.check(
            machine,
            scripts.run_exclusively(scripts.with_heal_timer(self._slug, expires_s, inject_script)),
            stdin=scripts.fill_placeholders(self.heal_script, session.environment),
            timeout_s=COMMAND_TIMEOUT_S,
        )

    def heal(self, session: AnySession, machine: Machine) -> None:
        """Waits for a machine that cannot be reached yet; raises Unreachable if it stays so."""
        heal_script = scripts.fill_placeholders(self.heal_script, session.environment)
        script = scripts.run_exclusively(f"{heal_script}\n{scripts.stop_timer(self._slug)}")

        def healed() -> bool:
            try:
                session.shell.check(machine, script, timeout_s=COMMAND_TIMEOUT_S)
            except HostKeyChanged:
                raise
            except Unreachable as error:
                raise NotYet(error.reason) from error
            return True

        try:
            poll(f"{machine.name} by SSH", healed, timeout_s=REACHABLE_TIMEOUT_S, interval_s=1)
        except DeadlineExceeded as error:
            raise Unreachable(str(error), machine=machine.name, command=script) from error

    def find_leftover(self, session: AnySession, machine: Machine) -> str:
        """What `leftover_check` prints, or that the timer is still set: it is stopped only after `heal_script`."""
        return self._read_line(session, machine, f"{self.leftover_check}\n{scripts.check_timer(self._slug)}")

    def _read_line(self, session: AnySession, machine: Machine, script: str) -> str:
        script = scripts.fill_placeholders(script, session.environment)
        return session.shell.run(machine, script, timeout_s=COMMAND_TIMEOUT_S).stdout.strip().partition("\n")[0]

    def manual_fix(self, environment: Target, machine: Machine) -> str:
        """`heal_script`, to be run as root."""
        return f"on {machine.name}: {scripts.fill_placeholders(self.heal_script, environment)}"

    @property
    def _slug(self) -> str:
        return re.sub(r"[^a-z0-9]+", "-", self.name.lower()).strip("-")


class FilterFault(ShellFault):
    """A fault that drops packets, and counts them."""

    def count_dropped(self, session: AnySession, targets: Sequence[FaultTarget]) -> int:
        """On all machines together, after the fault was undone; raises ActionFailed and ValueError."""
        machines = self.list_machines_to_heal(targets)
        return sum(int(self._read_line(session, machine, scripts.READ_DROPPED)) for machine in machines)

    def manual_fix(self, environment: Target, machine: Machine) -> str:
        """To be run as root."""
        return f"on {machine.name}: {scripts.REMOVE_FILTER}"


class NasFault(FilterFault):
    """A machine gets no packets from the NAS. The NAS itself is not touched."""

    def explain_absence(self, environment: Target) -> str:
        """There may be no NAS."""
        return "" if scripts.has_nas(environment) else "the file has no nfs.server"


class FileServerFault(ShellFault):
    """A fault of the file server's export, or of its NFS server."""

    def explain_absence(self, environment: Target) -> str:
        """With a NAS, it has neither."""
        return "the site's files are on a NAS, which no drill fills or stops" if scripts.has_nas(environment) else ""


@dataclass(frozen=True)
class PodFault(FaultKind):
    """A fault of the site's Pods, injected over the Kubernetes API, which replaces them: there is nothing to undo."""

    do: Callable[["Session", Machine], None]

    def unsupported_reason(self, session: AnySession, machine: Machine) -> str:
        """A fault of a machine's replicas would do nothing without one."""
        is_empty = self.name.startswith("replica") and not session.require_built().list_replicas(machine)
        return "no replica runs there" if is_empty else ""

    def inject(self, session: AnySession, target: FaultTarget) -> None:
        """Returns when the API has accepted the request."""
        self.do(session.require_built(), target.machine)


class HostFault(FaultKind):
    """A host loses its power: by its management controller, or because a person pulls its plug."""

    hits_host = True

    def list_machines_to_heal(self, targets: Sequence[FaultTarget]) -> list[Machine]:
        """One of them: the host is switched on once, and starts its machines."""
        return [targets[0].machine]

    def unsupported_reason(self, session: AnySession, machine: Machine) -> str:
        """The host is the only one, is not the target's alone, or has no switch."""
        return hosts.explain_refusal(session, self.host) or hosts.explain_missing_switch(session.environment, self.host)

    def instruct(self, environment: Target, *, healing: bool) -> str:
        """Only for a host without a management controller."""
        return "" if hosts.connect_bmc(environment, self.host) else hosts.instruct_person(self.host, healing=healing)

    def await_start(self, session: AnySession, targets: Sequence[FaultTarget]) -> float | None:
        """If a person pulls the plug: the moment when the host last responded. Raises ActionFailed."""
        if hosts.connect_bmc(session.environment, self.host):
            return None
        return hosts.await_silence(session.environment, self.host, hosts.PERSON_TIMEOUT_S)

    def inject_all(self, session: AnySession, targets: Sequence[FaultTarget]) -> None:
        """Raises ActionFailed if the host still responds, as when the controller is that of another one."""
        if bmc := hosts.connect_bmc(session.environment, self.host):
            hosts.cut_power(session.environment, self.host, bmc)

    def heal(self, session: AnySession, machine: Machine) -> None:
        """Returns when the host has power; raises ActionFailed."""
        if self.host not in get_hosts(session.environment):
            raise ActionFailed(f"the environment has no host {self.host}")
        hosts.restore_power(session.environment, self.host)

    def find_leftover(self, session: AnySession, machine: Machine) -> str:
        """What its controller reports."""
        bmc = hosts.connect_bmc(session.environment, self.host)
        return f"{self.host} is off" if bmc and bmc.power() == OFF else ""

    def manual_fix(self, environment: Target, machine: Machine) -> str:
        """Its machines start with it."""
        return f"switch {self.host} on"


class MaintenanceFault(FaultKind):
    """All machines of the target leave a host by live migration. Guests of others stay."""

    hits_host = True
    needs_healing = True

    def unsupported_reason(self, session: AnySession, machine: Machine) -> str:
        """The host is the only one, or is not the target's alone."""
        return hosts.explain_refusal(session, self.host)

    def inject_all(self, session: AnySession, targets: Sequence[FaultTarget]) -> None:
        """Returns when the last machine has arrived."""
        hosts.empty(session, self.host, [target.machine for target in targets])

    def heal(self, session: AnySession, machine: Machine) -> None:
        """Migrate it back, after a migration that still runs: the process that started that may be dead."""
        session.hypervisor.wait_for_migration(machine.vmid, MOVE_TIMEOUT_S)
        session.hypervisor.migrate(machine.vmid, self.host, MOVE_TIMEOUT_S)

    def find_leftover(self, session: AnySession, machine: Machine) -> str:
        """The other host that it is on."""
        host = session.hypervisor.host_of(machine.vmid)
        return "" if host == self.host else f"it is on {host}"

    def manual_fix(self, environment: Target, machine: Machine) -> str:
        """With Proxmox VE's own command."""
        return f"on its host: qm migrate {machine.vmid} {self.host} --online --with-local-disks"


def _start(hypervisor: ProxmoxClient, machine: Machine) -> None:
    if hypervisor.power(machine.vmid) == "stopped":
        hypervisor.start(machine.vmid)


def _resume(hypervisor: ProxmoxClient, machine: Machine) -> None:
    if hypervisor.power(machine.vmid) == "paused":
        hypervisor.resume(machine.vmid)
    _start(hypervisor, machine)


def _set_links(hypervisor: ProxmoxClient, machine: Machine, *, down: bool) -> None:
    """Connect or disconnect all network cards; Proxmox VE applies `link_down` at once, even to a running VM."""
    config = hypervisor.config(machine.vmid)
    for index in parse_cards(config):
        value = str(config[f"net{index}"])
        wanted = re.sub(r",link_down=\d", "", value) + (",link_down=1" if down else "")
        if wanted != value:
            hypervisor.call("put", f"qemu/{machine.vmid}/config", **{f"net{index}": wanted})


def _delete_replicas(session: "Session", machine: Machine, grace_s: int | None = None) -> None:
    for pod in session.list_replicas(machine):
        session.cluster.core.delete_namespaced_pod(
            pod.metadata.name, NAMESPACE, grace_period_seconds=grace_s, _request_timeout=REQUEST_TIMEOUT_S
        )


def _evict_replicas(session: "Session", machine: Machine) -> None:
    for pod in session.list_replicas(machine):
        name = pod.metadata.name
        body = {"metadata": {"name": name, "namespace": NAMESPACE}}
        session.cluster.core.create_namespaced_pod_eviction(name, NAMESPACE, body, _request_timeout=REQUEST_TIMEOUT_S)


def _restart_replicas(session: "Session", _: Machine) -> None:
    annotations = {"kubectl.kubernetes.io/restartedAt": datetime.now(UTC).isoformat()}
    body = {"spec": {"template": {"metadata": {"annotations": annotations}}}}
    session.cluster.apps.patch_namespaced_deployment(NAME, NAMESPACE, body, _request_timeout=REQUEST_TIMEOUT_S)


def _packet_filter(name: str, rule: str, *, mutual: bool = False, kind: type[FilterFault] = FilterFault) -> ShellFault:
    """A fault that applies a rule of nftables to all packets that arrive. A `mutual` one also stops the peers' ARP."""
    inject_script = scripts.filter_packets(rule) + (f"; {scripts.DROP_ARP_FROM_PEERS}" if mutual else "")
    heal_script = f"{scripts.SAVE_FILTER}; {scripts.REMOVE_FILTER}"
    return kind(name, inject_script, heal_script, scripts.NEEDS_NFT, scripts.STILL_FILTERED, mutual=mutual)


NETWORK_FAULTS: Sequence[FaultKind] = (
    HypervisorFault("network down", partial(_set_links, down=True), partial(_set_links, down=False)),
    _packet_filter("partition", scripts.DROP_FROM_PEERS, mutual=True),
    _packet_filter("one-way partition", scripts.DROP_FROM_PEERS),
    _packet_filter("packet loss", "numgen random mod 100 < 20 counter drop"),
    _packet_filter("narrow network", "limit rate over 256 kbytes/second counter drop"),
)


def _list_process_faults() -> Iterator[FaultKind]:
    for name, unit in scripts.UNITS.items():
        kind = FileServerFault if name == "NFS server" else ShellFault
        yield kind(f"{name} killed", *scripts.kill_unit(unit))
        yield kind(f"{name} stopped", *scripts.stop_unit(unit))
    for name in scripts.CONTAINERS:
        yield ShellFault(f"{name} killed", *scripts.kill_container(name))
        yield ShellFault(f"{name} frozen", *scripts.freeze_container(name))
    for name in scripts.STATIC_PODS:
        yield ShellFault(f"{name} stopped", *scripts.remove_manifest(name))


def _list_resource_faults() -> Iterator[FaultKind]:
    yield ShellFault("processors busy", *scripts.BUSY_PROCESSORS)
    yield ShellFault("memory full", *scripts.FULL_MEMORY)
    for name, folder in scripts.DIRECTORIES.items():
        kind = FileServerFault if folder == scripts.EXPORT else ShellFault
        yield kind(f"{name} full", *scripts.fill_disk(folder))
        yield kind(f"{name} out of inodes", *scripts.use_up_inodes(folder))


KINDS: Mapping[str, FaultKind] = {
    kind.name: kind
    for kind in (
        PowerFault("power cut", lambda hypervisor, machine: hypervisor.stop(machine.vmid), _start),
        # By force if need be: a guest that powers off only after the fault was undone would stay off.
        HypervisorFault("shutdown", lambda hypervisor, machine: hypervisor.shutdown(machine.vmid, force=True), _start),
        HangFault("hang", lambda hypervisor, machine: hypervisor.suspend(machine.vmid), _resume),
        HypervisorFault("reboot", lambda hypervisor, machine: hypervisor.reboot(machine.vmid), _start),
        *NETWORK_FAULTS,
        _packet_filter("NAS partition", f"ip saddr {scripts.NAS} counter drop", kind=NasFault),
        *_list_process_faults(),
        HostFault("hypervisor lost", takes_down=True),
        MaintenanceFault("hypervisor emptied"),
        PodFault("replica deleted", _delete_replicas),
        PodFault("replica force-deleted", partial(_delete_replicas, grace_s=0)),
        PodFault("replica evicted", _evict_replicas),
        PodFault("rolling restart", _restart_replicas),
        *_list_resource_faults(),
    )
}


def get_kind(name: str) -> FaultKind:
    """The fault with this name; raises NoSuchFault."""
    if name in KINDS:
        return KINDS[name]
    raise NoSuchFault(f"no fault is called “{name}”; {suggest_names(name, KINDS)}")
