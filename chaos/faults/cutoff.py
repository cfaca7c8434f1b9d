"""Two ways to take a machine away without a hypervisor: by a packet filter over SSH, and by hand."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from chaos.faults import scripts
from chaos.faults.hosts import PERSON_TIMEOUT_S, await_last_response, explain_missing_person
from chaos.faults.kinds import FaultKind, FaultTarget, ShellFault
from clients.reachability import is_up
from common.errors import ActionFailed
from common.poll import DeadlineExceeded, poll
from environments.model import Machine
from environments.site import SSH_PORT
from environments.target import Target
from existing.cluster.session import AnySession

ADDRESS = "@ADDRESS@"  # of the machine
# Family netdev sees ARP too: otherwise the machine would go on claiming a virtual address. nft applies all or nothing.
RULES = f"""table netdev haproof {{
chain in$n {{ type filter hook ingress device \\"$card\\" priority -500; policy drop;
arp daddr ip {ADDRESS} accept; ip daddr {ADDRESS} tcp dport {SSH_PORT} accept; }}
chain out$n {{ type filter hook egress device \\"$card\\" priority -500; policy drop;
arp saddr ip {ADDRESS} accept; ip saddr {ADDRESS} tcp sport {SSH_PORT} accept; }}
}}"""
# The card with the machine's address, and other cards with an address; not the bridges and tunnels of Pods.
CARDS = (
    f'ip -o -4 address show scope global | awk \'$2 ~ /^(eth|en|bond|wl)/ || index($4, "{ADDRESS}/") == 1 '
    "{ print $2 }' | sort -u"
)
PRINT_RULES = f'n=0; for card in $({CARDS}); do n=$((n + 1)); echo "{RULES}"; done'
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

    def affected_machines(self, target: FaultTarget) -> tuple[Machine, ...]:
        """Only the targeted machine."""
        return (target.machine,)

    def unsupported_reason(self, session: AnySession, machine: Machine) -> str:
        """No person would read the instructions, or the machine is silent already."""
        if reason := explain_missing_person():
            return reason
        return "" if is_up(machine) else "it does not answer this computer, so its loss would not be noticed"

    def instruct(self, environment: Target, *, healing: bool) -> str:
        """For the person."""
        name = self.machine
        return f"Plug {name} in again now, and switch it on." if healing else f"Pull the plug of {name} now."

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
