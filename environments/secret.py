"""References to secrets: where to read a value, never the value."""

import os
from pathlib import Path
from typing import Annotated, Any

from pydantic import BaseModel, ConfigDict, Field, model_serializer, model_validator

from common.redaction.streams import OUTPUT
from common.redaction.urls import list_url_secrets


class Secret(str):
    """A string with an empty repr, so that tracebacks do not show it. str() and f-strings give the value."""

    __slots__ = ()

    def __repr__(self) -> str:
        return ""


class SecretMissing(Exception):
    """The reference leads to no value; the message says what to set."""


class SecretRef(BaseModel):
    """`env:NAME` or `file:PATH`; printed and serialised as the reference."""

    model_config = ConfigDict(frozen=True)
    reference: Annotated[str, Field(pattern=r"^(env:[A-Za-z_][A-Za-z0-9_]*|file:.+)$")]

    @model_validator(mode="before")
    @classmethod
    def _from_text(cls, value: Any) -> Any:
        # Any other value may be the secret itself, so it becomes the value of `reference`: `environments.load` repeats
        # invalid values in its error messages, except those of this key.
        named = isinstance(value, dict) and value.keys() == {"reference"}
        return value if named or isinstance(value, SecretRef) else {"reference": value}

    @model_serializer
    def _as_text(self) -> str:
        return self.reference

    def __str__(self) -> str:
        return self.reference

    @property
    def path(self) -> Path | None:
        """The file, or None for an environment variable. `~NAME` stays as it is if there is no such user."""
        kind, _, where = self.reference.partition(":")
        return Path(os.path.expanduser(where)) if kind == "file" else None

    def reveal(self) -> str:
        """Read the value now; raises SecretMissing."""
        value = self._read()
        OUTPUT.add([value, *list_url_secrets(value)])
        return value

    def _read(self) -> str:
        path = self.path
        if path is None:
            name = self.reference.partition(":")[2]
            value = os.environ.get(name, "")
            if not value:
                raise SecretMissing(f"the environment variable {name} is not set; set it to the secret")
            return value
        try:
            value = path.read_text(encoding="utf-8-sig").strip()
        except PermissionError as error:
            advice = "run haproof as its owner, or let this user read it"
            raise SecretMissing(f"{path} cannot be read ({error.strerror}); {advice}") from error
        except IsADirectoryError as error:
            raise SecretMissing(f"{path} is a folder; name the file that has the secret") from error
        except OSError as error:
            raise SecretMissing(f"{path} cannot be read ({error.strerror}); write the secret there") from error
        except UnicodeDecodeError as error:
            raise SecretMissing(f"{path} is not a text file; write only the secret there") from error
        except ValueError as error:
            raise SecretMissing(f"{self.reference!r} is not a valid file name ({error}); correct it") from error
        if not value:
            raise SecretMissing(f"{path} is empty; write the secret there")
        return value
