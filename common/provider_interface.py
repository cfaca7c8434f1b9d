"""Providers: packages that start the hypervisor of an environment, named by `hypervisor.provider`."""

import importlib
from typing import Any

from common.command import spell
from common.errors import CommandError


class ProviderError(CommandError):
    """The environment's provider could not start its hypervisor; the message says why and what to do."""


class ProviderDown(ProviderError):
    """The provider's hypervisor does not run; `command` starts it."""

    def __init__(self, what: str, command: str) -> None:
        self.what = what
        self.command = spell(command)
        super().__init__(f"{what}; start it with `{self.command}`")


def import_provider(package: str) -> Any:
    """The module `provider` of a package; raises ProviderError if there is none."""
    name = f"{package}.provider"
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name not in (package, name):
            raise  # the module exists, and its own import failed
        raise ProviderError(
            f"hypervisor.provider is “{package}”, but there is no module {name}; expected a package that starts a "
            "hypervisor, such as lab. Remove the key if the hypervisor already runs"
        ) from error
