"""The settings of an SQL node that differ from the configuration file because of a SET statement."""

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

# Only settings that SET has touched, also in a session: MySQL adjusts other settings at startup.
QUERY = """
SELECT 'now', variable_name, variable_value FROM performance_schema.global_variables
    JOIN performance_schema.variables_info USING (variable_name) WHERE variable_source IN ('DYNAMIC', 'PERSISTED')
    UNION ALL SELECT 'persisted', variable_name, variable_value FROM performance_schema.persisted_variables;
"""
# Prints each setting's value from haproof.cnf alone; without that file, from MySQL's default option files.
READ_CONFIGURED = (
    "mysqld $(find /etc/mysql -name haproof.cnf -printf --defaults-file=%p) "
    "--persisted-globals-load=OFF --verbose --help"
)
SPELLINGS = {"true": "on", "false": "off", "(no default value)": ""}


@dataclass(frozen=True)
class ChangedSetting:
    """A setting that has `value` now, or with `is_persisted` at the next start; `configured` is the file's value."""

    name: str
    value: str
    configured: str
    is_persisted: bool


def list_changed(rows: Iterable[Sequence[str]], help_text: str) -> Iterator[ChangedSetting]:
    """The changed settings, from the rows of QUERY and the output of READ_CONFIGURED; omits reverted values."""
    configured = dict(re.findall(r"^([a-z][a-z0-9-]*) +(.*?) *$", help_text.partition("\n-----")[2], re.MULTILINE))
    for kind, name, value in rows:
        wanted = configured.get(name.replace("_", "-"), value)
        if _normalize(value) != _normalize(wanted):
            yield ChangedSetting(name, value, wanted, kind == "persisted")


def _normalize(value: str) -> str | float:
    with suppress(ValueError):
        return float(value)
    return SPELLINGS.get(value.lower(), value.lower())
