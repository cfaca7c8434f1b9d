"""Follows the SET statements of a dump: the character set and the time zone decide what its values mean."""

import re
from dataclasses import dataclass, field

from provisioning.dumps.errors import DumpError
from provisioning.dumps.tokens import Tokens

CHARSET, TIME_ZONE, SQL_MODE = "character_set_client", "time_zone", "sql_mode"
# In these, the second byte of a character can look like a backslash or a quote.
AMBIGUOUS_CHARSETS = ("big5", "cp932", "gb18030", "gbk", "sjis")


@dataclass
class SessionSettings:
    """The values of system variables, and of user variables with their `@`. All methods raise DumpError."""

    variables: dict[str, str] = field(default_factory=lambda: {CHARSET: "utf8mb4", TIME_ZONE: "system", SQL_MODE: ""})

    @property
    def charset(self) -> str:
        """The character set of strings. utf8mb4 includes utf8, and dumps that say utf8 often contain emoji."""
        name = self.variables[CHARSET]
        return "utf8mb4" if name in ("utf8", "utf8mb3", "default") else name

    @property
    def time_zone(self) -> str:
        """The time zone of timestamps, in a form that MySQL knows without its tables of time zones."""
        name = self.variables[TIME_ZONE]
        return {"utc": "+00:00", "default": "system"}.get(name, name)

    def apply(self, tokens: Tokens) -> None:
        """Follow the tokens after SET."""
        for item in tokens.take_list():
            if item.accept("NAMES", "CHARACTER SET", "CHARSET"):
                self.variables[CHARSET] = item.take_name().lower()
                continue
            item.accept("SESSION", "LOCAL", "@@SESSION .", "@@LOCAL .")
            name = item.take_name().lower().removeprefix("@@")
            if not item.accept("=", ": ="):
                continue
            item.accept("@@SESSION .")
            value = item.take_name().lower()
            if value.startswith("@") or value in self.variables:
                value = self.variables.get(value.removeprefix("@@"), self.variables.get(name, ""))
            if name in self.variables or (name.startswith("@") and len(self.variables) < 100):
                self.variables[name] = value
        self._check()

    def _check(self) -> None:
        if self.charset in AMBIGUOUS_CHARSETS or not re.fullmatch(r"[a-z0-9]+", self.charset):
            raise DumpError(f"sets the character set {self.charset!r}; export as utf8mb4")
        if not re.fullmatch(r"system|[-+]\d\d?:\d\d", self.time_zone):
            raise DumpError(f"sets the time zone {self.time_zone!r}; export with the time zone +00:00")
        if "no_backslash_escapes" in self.variables[SQL_MODE]:
            raise DumpError("sets the SQL mode NO_BACKSLASH_ESCAPES; export without it")
