"""Two ways to take a machine away without a hypervisor: by a packet filter over SSH, and by hand."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from chaos.faults import scripts
from chaos.faults.hosts import PERSON_TIMEOUT_S, await_last_response, explain_missing_person, instruct_person
from chaos.faults.kinds import FaultKind, FaultTarget, ShellFault
from clients.reachability import is_up
from common.errors import ActionFailed
from common.poll import DeadlineExceeded, poll
from common.scripts import read_script
from environments.model import Machine
from environments.site import SSH_PORT
from environments.target import Target
from provisioning.any_session import AnySession

ADDRESS = "@ADDRESS@"  # of the machine
PRINT_RULES = read_script(__file__, "isolation_rules.sh", ADDRESS, SSH_PORT)  # nft applies all or nothing
RECONNECT = "nft delete table netdev haproof 2>/dev/null || true"
CAN_ISOLATE = (
    f"{scripts.NEEDS_NFT}; command -v systemd-run >/dev/null || echo 'it has no systemd'; "
    f"ip -o -4 address | grep -qF ' {ADDRESS}/' || echo 'no network card has {ADDRESS}'; "
    f"({PRINT_RULES}) | nft -c -f - >/dev/null 2>&1 || echo 'nft cannot filter its cards; that needs Linux 5.16'"
)
STILL_ISOLATED = "! nft list table netdev haproof >/dev/null 2>&1 || echo 'packets are still dropped'"


class IsolationFault(ShellFault):
    """The machine drops every frame but SSH, and ARP for its own address. Its Pods keep running."""

    def unsupported_reason(self, session: AnySession, machine: Machine) -> str:
        """What the machine lacks; raises Unreachable."""
        if session.shell.run(machine, "true").exit_code:
            return f"{session.shell.login.user} cannot use sudo there without a password"
        return ShellFault.unsupported_reason(self._aim(session, machine), session, machine)

    def inject(self, session: AnySession, target: FaultTarget) -> None:
        """As any fault over SSH, it expires by a timer on the machine."""
        ShellFault.inject(self._aim(session, target.machine), session, target)

    def _aim(self, session: AnySession, machine: Machine) -> ShellFault:
        address = str(session.environment.address(machine))
        inject, precheck = (script.replace(ADDRESS, address) for script in (self.inject_script, self.precheck))
        return replace(self, inject_script=inject, precheck=precheck)


@dataclass(frozen=True)
class ManualFault(FaultKind):
    """A person pulls the plug of `machine`, and puts it back; haproof notices both."""

    machine: str = ""
    takes_down: bool = field(default=True, kw_only=True)
    needs_healing = True

    def unsupported_reason(self, session: AnySession, machine: Machine) -> str:
        """No person would read the instructions, or the machine is silent already."""
        if reason := explain_missing_person():
            return reason
        return "" if is_up(machine) else "it does not answer this computer, so its loss would not be noticed"

    def instruct(self, environment: Target, *, healing: bool) -> str:
        """For the person."""
        return instruct_person(self.machine, healing=healing)

    def await_start(self, session: AnySession, targets: Sequence[FaultTarget]) -> float | None:
        """The moment when the machine last responded; raises ActionFailed."""
        return await_last_response(self.machine, lambda: is_up(targets[0].machine), PERSON_TIMEOUT_S)

    def inject(self, session: AnySession, target: FaultTarget) -> None:
        """The person has done that."""

    def heal(self, session: AnySession, machine: Machine) -> None:
        """Wait until the machine responds; raises ActionFailed."""
        try:
            poll(f"power of {machine.name}", lambda: is_up(machine), timeout_s=PERSON_TIMEOUT_S, interval_s=1)
        except DeadlineExceeded as error:
            raise ActionFailed(f"{machine.name} does not respond") from error

    def manual_fix(self, environment: Target, machine: Machine) -> str:
        """As the instruction."""
        return f"switch {machine.name} on"


ISOLATION = IsolationFault(
    "network cut",
    f"{RECONNECT}; ({PRINT_RULES}) | nft -f -",
    RECONNECT,
    CAN_ISOLATE,
    STILL_ISOLATED,
    takes_down=True,
)
BY_HAND = ManualFault("plug pulled")
CUTOFFS: Mapping[str, FaultKind] = {kind.name: kind for kind in (ISOLATION, BY_HAND)}
