"""The filter for secrets, with the secrets of one environment."""

from contextlib import suppress

from pydantic import BaseModel

from common.redaction.filter import SecretFilter
from common.redaction.urls import list_url_secrets
from environments.private import list_inline_secrets
from environments.secret import SecretMissing
from environments.target import Target
from environments.validation import secret_references


class Redactor(SecretFilter):
    """Removes secrets from certificates, records, reports and messages."""

    @classmethod
    def of(cls, environment: Target, *others: str) -> "Redactor":
        """A filter for `others`, the settings' inline secrets, and the referenced secrets that can be read now."""
        secrets = [*list_inline_secrets(dict(environment))] if isinstance(environment, BaseModel) else []
        for _, reference in secret_references(environment):
            with suppress(SecretMissing):
                value = reference.reveal()
                secrets += [value, *list_url_secrets(value)]
        return cls([*secrets, *others])
