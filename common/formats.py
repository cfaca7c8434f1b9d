"""The version of all stored data. Data without one is older, and opens; docs/upgrading.md lists the formats."""

from typing import Any

from pydantic import BaseModel, model_validator

# Raise it when a release writes something that the one before would misread.
FORMAT = 6


def explain_newer(version: object) -> str:
    """Why data with this version, a number or its text, cannot be read; empty if it can, or if there is none."""
    if not (str(version).isdecimal() and int(str(version)) > FORMAT):
        return ""
    return f"a later version wrote it (format {version}, and this one reads up to {FORMAT}): upgrade haproof"


class Versioned(BaseModel):
    """A stored document, or the first line of one."""

    format: int = FORMAT

    @model_validator(mode="before")
    @classmethod
    def _is_not_newer(cls, values: Any) -> Any:
        """Before all other checks, which would report new fields as unknown."""
        if isinstance(values, dict) and (why := explain_newer(values.get("format"))):
            raise ValueError(why)
        return values
