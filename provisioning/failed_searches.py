"""The searches with MATCH that have failed on the site, as provisioning/php/ndb-notices.php records them."""

import json
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from provisioning.actions.sql_node import Database, quote_sql
from provisioning.target.manual import on_database

PREFIX = "haproof_ndb_search_"
QUERY = (
    "SELECT option_name, option_value FROM wp_options "
    f"WHERE option_name LIKE '{PREFIX}%' OR option_name IN ('active_plugins', 'template', 'stylesheet')"
)


@dataclass(frozen=True)
class FailedSearch:
    """`option` names the record. `extension` is a folder or file in wp-content, such as `plugins/forms`, or empty."""

    option: str
    table: str
    extension: str

    @property
    def source(self) -> str:
        """The plugin or theme, for messages."""
        kind, _, name = self.extension.partition("s/")
        return f"the {kind} {name}" if name else "an unknown plugin"

    def create_reset_command(self, database: Database) -> str:
        """The command line that deletes the record. The next failed search creates the record again."""
        statement = f"DELETE FROM wp_options WHERE option_name = {quote_sql(self.option)}"
        return on_database(database.environment, database.machine, statement, database.site.database)


def parse_failed_searches(rows: Iterable[Sequence[str]]) -> list[FailedSearch]:
    """Parse the rows of QUERY. A search of a plugin or theme that is no longer active is left out."""
    options = {row[0]: row[1] for row in rows if row[1:]}
    active = {f"plugins/{name}" for name in re.findall(r's:\d+:"([^"/]+)', options.get("active_plugins", ""))}
    active |= {f"themes/{options.get(name)}" for name in ("template", "stylesheet")}
    searches = (FailedSearch(name, **json.loads(value)) for name, value in options.items() if name.startswith(PREFIX))
    return [one for one in searches if one.extension in active or not one.extension.startswith(("plugins/", "themes/"))]


def list_failed_searches(database: Database) -> list[FailedSearch]:
    """Read the failed searches from the site's database; raises ActionFailed."""
    return parse_failed_searches(database.query(f"USE `{database.site.database}`; {QUERY}"))
