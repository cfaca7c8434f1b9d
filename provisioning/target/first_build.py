"""Marks a site that the first build is still setting up: it has no visitors, so the build continues without consent.

Without the mark, it would look like a live site of an earlier version, which also has tables and no record. The mark
is removed before the site is published, because people may use a site whose build has failed at a later action.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from environments.roles import Role
from provisioning.actions.sql_node import Database, quote_sql
from provisioning.target.survey import UNFINISHED, Survey


def _change_mark(survey: Survey, script: str) -> None:
    server = survey.environment.with_role(Role.NFS)[0]
    survey.shell.check(server, script)
    survey.refresh([server])


@dataclass(frozen=True)
class SiteBegun:
    """Sets the mark, before a site is installed or restored; removes what an interrupted installer has left."""

    survey: Survey
    name: str = "site begun"

    @property
    def _database(self) -> Database:
        return Database(self.survey.environment, self.survey.shell)

    def _is_half_installed(self) -> bool:
        """Whether there are tables but no post, which the installer writes last. It refuses to run again then."""
        survey, database = self.survey, self._database
        if not survey.is_unfinished or survey.find_restore("restoring") or survey.find_site_evidence():
            return False
        if database.machine not in survey.contents or not database.ready():
            return False
        schema = database.site.database
        tables = database.query(
            f"SELECT table_name FROM information_schema.tables WHERE table_schema = {quote_sql(schema)}"
        )
        if ("wp_posts",) in tables:
            return not database.query(f"SELECT 1 FROM `{schema}`.wp_posts LIMIT 1")
        return bool(tables) and all(name.startswith("wp_") for (name,) in tables)

    def pending(self) -> Sequence[str]:
        """One line if there is neither a site nor the mark, or half a site."""
        if not self.survey.has_live_site() and not self.survey.is_unfinished:
            return ["mark the new site as unfinished"]
        return ["remove the tables of an interrupted installation of WordPress"] if self._is_half_installed() else []

    def apply(self) -> None:
        """Raises ActionFailed."""
        if self._is_half_installed():
            database = self._database
            database.query(f"DROP DATABASE `{database.site.database}`;\n{database.create_statement}")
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
