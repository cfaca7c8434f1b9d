"""The settings of an SQL node that SET has made different from its configuration file."""

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

# Only settings that SET has touched, also in a session: MySQL adjusts others when it starts.
QUERY = """
SELECT 'now', variable_name, variable_value FROM performance_schema.global_variables
    JOIN performance_schema.variables_info USING (variable_name) WHERE variable_source IN ('DYNAMIC', 'PERSISTED')
    UNION ALL SELECT 'persisted', variable_name, variable_value FROM performance_schema.persisted_variables;
"""
# Prints the value that each setting has by the file alone; on a target that was built by other means, by MySQL's own.
READ_CONFIGURED = (
    "mysqld $(find /etc/mysql -name haproof.cnf -printf --defaults-file=%p) "
    "--persisted-globals-load=OFF --verbose --help"
)
SPELLINGS = {"true": "on", "false": "off", "(no default value)": ""}


@dataclass(frozen=True)
class ChangedSetting:
    """A setting that has `value` now, or if it `is_persisted`, at the next start; the file gives it `configured`."""

    name: str
    value: str
    configured: str
    is_persisted: bool


def list_changed(rows: Iterable[Sequence[str]], help_text: str) -> Iterator[ChangedSetting]:
    """From the rows of QUERY and the output of READ_CONFIGURED. A value that was changed back is left out."""
    configured = dict(re.findall(r"^([a-z][a-z0-9-]*) +(.*?) *$", help_text.partition("\n-----")[2], re.MULTILINE))
    for kind, name, value in rows:
        wanted = configured.get(name.replace("_", "-"), value)
        if _normalize(value) != _normalize(wanted):
            yield ChangedSetting(name, value, wanted, kind == "persisted")


def _normalize(value: str) -> str | float:
    with suppress(ValueError):
        return float(value)
    return SPELLINGS.get(value.lower(), value.lower())
