"""Installs the updates of all machines' packages, and restarts the machines one at a time."""

import logging
import re
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cached_property

from clients.durable import SYNC
from common.scripts import read_script
from environments.model import Machine
from provisioning.actions.restarts import format_restart
from provisioning.actions.rolling import APT, COMMAND_TIMEOUT_S, Rollout, restart_order
from provisioning.backup.precaution import Precaution

LOG = logging.getLogger(__name__)
# Debian's unattended-upgrades creates this file for a new kernel. A restart deletes it.
RESTART_DUE = "/run/reboot-required"
# After a power cut, a build finishes the installation. The machine then still runs its old programs.
INSTALLING = "/var/lib/haproof/installing-updates"
# With new packages, because each kernel has a name of its own. Held packages stay, and none is removed.
UPGRADE = "upgrade --with-new-pkgs"
UNREAD = "unread "  # before the address of a source
LIST = read_script(__file__, "list-updates.sh", UNREAD, RESTART_DUE, INSTALLING, *UPGRADE.split())
INSTALL = f"touch {RESTART_DUE} {INSTALLING}\n{SYNC}\n{APT} {UPGRADE}\n{SYNC}\nrm {INSTALLING}"
NAMED_MAX = 3


def describe_updates(listing: str) -> str:
    """What a machine needs, by the output of LIST; empty if nothing."""
    packages = re.findall(r"^Inst (\S+)", listing, re.MULTILINE)
    if not packages:
        return "updates wait for it" if RESTART_DUE in listing.splitlines() else ""
    more = f" and {len(packages) - NAMED_MAX} more" if len(packages) > NAMED_MAX else ""
    return f"updates of {', '.join(packages[:NAMED_MAX])}{more}"


@dataclass(frozen=True)
class MachinesUpdated:
    """Updates and restarts a machine only while all others serve, so that etcd and NDB keep their majorities."""

    rollout: Rollout
    name: str = "machines updated"

    @cached_property
    def _needs(self) -> dict[Machine, str]:
        """By machine, in the order of the restarts. Downloads apt's lists, and changes nothing else."""
        survey = self.rollout.survey
        machines = sorted(survey.running(), key=restart_order)
        with ThreadPoolExecutor() as pool:
            listings = [*pool.map(lambda one: survey.shell.check(one, LIST, timeout_s=COMMAND_TIMEOUT_S), machines)]
        unread: dict[str, list[str]] = {}
        for machine, listing in zip(machines, listings, strict=True):
            for source in {*re.findall(rf"^{UNREAD}(\S+)", listing, re.MULTILINE)}:
                unread.setdefault(source, []).append(machine.name)
        for source, names in sorted(unread.items()):
            LOG.warning("apt cannot read %s\n  its updates are left out on %s", source, ", ".join(names))
        needs = zip(machines, map(describe_updates, listings), strict=True)
        return {machine: need for machine, need in needs if need}

    def pending(self) -> Sequence[str]:
        """The backup, and a line for each machine, with its packages and what visitors notice."""
        survey = self.rollout.survey
        lines = [format_restart(survey.environment, machine, [need]) for machine, need in self._needs.items()]
        return Precaution(survey).plan(lines)

    def apply(self) -> None:
        """Raises ActionFailed at the first machine that is not back in time."""
        self.rollout.recover()
        Precaution(self.rollout.survey).back_up()
        for machine in self._needs:
            self.rollout.run(machine, INSTALL)
            self.rollout.restart(machine)
