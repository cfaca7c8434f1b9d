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
from existing.cluster.session import SiteSession, open_site, recall_any
from provisioning.any_session import AnySession

UNKNOWN = "unknown whether a run on another computer has left a fault"


def heal_target(env: str, say: Callable[[str], None]) -> None:
    """Undo all faults that can be undone, and `say` a line for each.

    Raises HealFailed if one is left or may be left, EnvironmentLocked while a drill is at work, and the errors of
    `recall_any`.
    """
    try:
        healing = _open(env, say)
    except (OSError, StateTooNew) as error:
        failures = []
        with suppress(FileNotFoundError):  # a user without a home folder has no journal
            failures.append(f"unknown whether a journal in {base()} has a fault:\n  {describe_error(error)}")
        with _using_empty_state():
            _open(env, say).run(*failures)
    else:
        healing.run()


def _open(env: str, say: Callable[[str], None]) -> "_Healing":
    try:
        session, undiscovered = recall_any(env), None
    except EnvironmentInvalid as error:
        if not is_existing_site(env):
            raise
        session, undiscovered = open_undiscovered(env), error
    if not isinstance(session, SiteSession):
        return _Healing(session, say)
    _ = session.reader  # it needs a folder in the state
    # Each cluster has a journal of its own, so the faults are this one's, whichever is the recorded one.
    return _SiteHealing(add_tagged_vms(replace(session, mismatch="")), say, env=env, undiscovered=undiscovered)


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
    session: AnySession
    say: Callable[[str], None]
    failures: list[str] = field(default_factory=list)
    _lines: list[str] = field(default_factory=list)
    _marks: list[Mark] = field(default_factory=list)
    _has_journal: bool = False

    def run(self, *failures: str) -> None:
        """`failures` are those of opening the target."""
        self.failures += failures
        self._heal()
        if self.failures:
            raise HealFailed("\n".join(dict.fromkeys(self.failures)))
        require_ended(self._marks)
        if not self._lines:
            self.say(NOTHING)

    def _heal(self) -> None:
        self._heal_journal(self.session)
        self.failures += self._heal_machines()

    def _heal_journal(self, session: AnySession) -> None:
        journal = Journal(session.state.journal_file)
        self._has_journal = bool(journal.list_pending())
        try:
            self._say_once(heal_now(session, partial(self._say_once, spare_stopped(session, journal))).splitlines())
        except HealFailed as error:
            self._say_once(f"healed: {line}" for line in error.healed)
            self.failures.append(str(error))
            if journal.list_pending():
                self.failures.append(f"If these faults no longer exist, delete {journal.file}")

    def _heal_machines(self) -> list[str]:
        """Returns the failures of healing."""
        try:
            self._marks = read_marks(self.session)
        except (ActionFailed, OSError) as error:
            self.failures.append(f"{UNKNOWN}:\n  {error}")
            self._marks = error.marks if isinstance(error, MarksUnread) else []
        return self._heal_marked(self.session, self._marks)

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


@dataclass(kw_only=True)
class _SiteHealing(_Healing):
    session: SiteSession = field(kw_only=False)
    env: str
    undiscovered: EnvironmentInvalid | None  # why the site was not discovered: the fault itself may prevent that

    def _heal(self) -> None:
        """Machines come before drains, because the API of Kubernetes may need them."""
        session = self.session
        has_drain = any(one.fault == DRAIN.name for one in Journal(session.state.journal_file).list_pending())
        self._heal_journal(follow_renamed_context(session) if has_drain else session)
        if failures := self._heal_machines():
            with suppress(EnvironmentInvalid, OSError):  # SSH needs an address, which may be unknown or outdated
                if (present := add_tagged_vms(open_site(self.env))).facts.machines != session.facts.machines:
                    failures = self._heal_marked(present, self._marks)
        self.failures += failures
        self._heal_drains()
        if self.undiscovered and not (self._marks or self._has_journal):
            self.failures = [*(one for one in self.failures if not one.startswith(UNKNOWN)), str(self.undiscovered)]

    def _heal_drains(self) -> None:
        marks = []
        try:
            if marks := read_drains(session := follow_renamed_context(self.session)):
                self.failures += self._heal_marked(adopt_cluster(session), marks)
                self._marks += marks
        except OSError as error:
            # After another fault, the API may still be starting. The drill of that fault has undone all drains first.
            if marks or not (self._marks or self._has_journal):
                self.failures.append(f"{UNKNOWN}:\n  {error}")
