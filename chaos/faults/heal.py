"""`haproof heal`: undoes the faults of this computer's journal, and those that any run has marked on the target.

No step depends on the success of an earlier one, and the marks need no state folder.
"""

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from tempfile import TemporaryDirectory

from chaos.faults.drain import DRAIN
from chaos.faults.healer import NOTHING, heal_now
from chaos.faults.journal import HealFailed, Journal
from chaos.faults.marks import Mark, MarksUnread, heal_marked, read_drains, read_marks, require_ended, spare_stopped
from chaos.faults.site import add_tagged_vms, adopt_cluster, follow_renamed_context, open_undiscovered
from clients.local_state import StateTooNew, base
from common.errors import ActionFailed, describe_error
from environments.load import EnvironmentInvalid, is_existing_site
from existing.cluster.session import AnySession, SiteSession, open_site, recall_any

UNKNOWN = "unknown whether a run on another computer has left a fault"


def heal_target(env: str, say: Callable[[str], None]) -> None:
    """Undo all faults that can be undone, and `say` a line for each.

    Raises HealFailed if one is left or may be left, EnvironmentLocked while a drill is at work, and the errors of
    `recall_any`.
    """
    healing = _Healing(env, say)
    try:
        opened = _open(env)
    except (OSError, StateTooNew) as error:
        with suppress(FileNotFoundError):  # a user without a home folder has no journal
            healing.failures.append(f"unknown whether a journal in {base()} has a fault:\n  {describe_error(error)}")
        with _using_empty_state():
            healing.run(*_open(env))
    else:
        healing.run(*opened)


def _open(env: str) -> tuple[AnySession, EnvironmentInvalid | None]:
    """The target, and why an existing site was not discovered: the fault itself may prevent that."""
    try:
        session, undiscovered = recall_any(env), None
    except EnvironmentInvalid as error:
        if not is_existing_site(env):
            raise
        session, undiscovered = open_undiscovered(env), error
    if isinstance(session, SiteSession):
        _ = session.reader  # it needs a folder in the state
        # Each cluster has a journal of its own, so the faults are this one's, whichever is the recorded one.
        session = add_tagged_vms(replace(session, mismatch=""))
    return session, undiscovered


@contextmanager
def _using_empty_state() -> Iterator[None]:
    """As on a computer that has never seen the target."""
    former = os.environ.get("XDG_STATE_HOME", "")  # an empty value counts as none
    with TemporaryDirectory() as folder:
        os.environ["XDG_STATE_HOME"] = folder
        try:
            yield
        finally:
            os.environ["XDG_STATE_HOME"] = former


@dataclass
class _Healing:
    env: str
    say: Callable[[str], None]
    failures: list[str] = field(default_factory=list)
    _lines: list[str] = field(default_factory=list)
    _marks: list[Mark] = field(default_factory=list)
    _has_journal: bool = False

    def run(self, session: AnySession, undiscovered: EnvironmentInvalid | None) -> None:
        """Machines come before drains, because the API of Kubernetes may need them."""
        self._heal_journal(session)
        self._heal_machines(session)
        if isinstance(session, SiteSession):
            self._heal_drains(session)
        if undiscovered and not (self._marks or self._has_journal):
            self.failures = [*(one for one in self.failures if not one.startswith(UNKNOWN)), str(undiscovered)]
        if self.failures:
            raise HealFailed("\n".join(dict.fromkeys(self.failures)))
        require_ended(self._marks)
        if not self._lines:
            self.say(NOTHING)

    def _heal_journal(self, session: AnySession) -> None:
        journal = Journal(session.state.journal_file)
        self._has_journal = bool(journal.list_pending())
        if isinstance(session, SiteSession) and any(one.fault == DRAIN.name for one in journal.list_pending()):
            session = follow_renamed_context(session)
        try:
            self._say_once(heal_now(session, partial(self._say_once, spare_stopped(session, journal))).splitlines())
        except HealFailed as error:
            self._say_once(f"healed: {line}" for line in error.healed)
            self.failures.append(str(error))
            if journal.list_pending():
                self.failures.append(f"If these faults no longer exist, delete {journal.file}")

    def _heal_machines(self, session: AnySession) -> None:
        try:
            marks = read_marks(session)
        except (ActionFailed, OSError) as error:
            self.failures.append(f"{UNKNOWN}:\n  {error}")
            marks = error.marks if isinstance(error, MarksUnread) else []
        self._marks += marks
        failures = self._heal_marked(session, marks)
        if failures and isinstance(session, SiteSession):
            with suppress(EnvironmentInvalid, OSError):  # SSH needs an address, which may be unknown or outdated
                if (present := add_tagged_vms(open_site(self.env))).facts.machines != session.facts.machines:
                    failures = self._heal_marked(present, marks)
        self.failures += failures

    def _heal_drains(self, session: SiteSession) -> None:
        marks = []
        try:
            session = follow_renamed_context(session)
            if marks := read_drains(session):
                self.failures += self._heal_marked(adopt_cluster(session), marks)
                self._marks += marks
        except OSError as error:
            # After another fault, the API may still be starting. The drill of that fault has undone all drains first.
            if marks or not (self._marks or self._has_journal):
                self.failures.append(f"{UNKNOWN}:\n  {error}")

    def _heal_marked(self, session: AnySession, marks: list[Mark]) -> list[str]:
        """Returns the failures."""
        try:
            self._say_once(heal_marked(session, marks))
        except HealFailed as error:
            return [str(error)]
        return []

    def _say_once(self, lines: Iterable[str]) -> None:
        for line in lines:
            if line not in (NOTHING, *self._lines):
                self._lines.append(line)
                self.say(line)
