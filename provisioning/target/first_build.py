"""Marks a site that the first build is still setting up: it has no visitors, so the build continues without consent.

Without the mark, it would look like a live site of an earlier version, which also has tables and no record. The mark
is removed before the site is published, because people may use a site whose build has failed at a later action.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from environments.roles import Role
from provisioning.target.survey import UNFINISHED, Survey


def _change_mark(survey: Survey, script: str) -> None:
    server = survey.environment.with_role(Role.NFS)[0]
    survey.shell.check(server, script)
    survey.refresh([server])


@dataclass(frozen=True)
class SiteBegun:
    """Sets the mark, before a site is installed or restored."""

    survey: Survey
    name: str = "site begun"

    def pending(self) -> Sequence[str]:
        """One line if there is neither a site nor the mark."""
        return [] if self.survey.has_live_site() or self.survey.is_unfinished else ["mark the new site as unfinished"]

    def apply(self) -> None:
        """Raises ActionFailed."""
        _change_mark(self.survey, f"install -D -m 644 /dev/null {UNFINISHED}")


@dataclass(frozen=True)
class SiteFinished:
    """Removes the mark."""

    survey: Survey
    name: str = "site finished"

    def pending(self) -> Sequence[str]:
        """One line until the site counts as live."""
        return [] if self.survey.may_have_visitors() else ["mark the new site as live"]

    def apply(self) -> None:
        """Raises ActionFailed."""
        _change_mark(self.survey, f"rm -f {UNFINISHED}")
