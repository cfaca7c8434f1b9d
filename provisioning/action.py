"""The interface of build actions, and their errors."""

from collections.abc import Sequence
from typing import Protocol, Self, runtime_checkable

from common.errors import ActionFailed, CommandError


class BuildFailed(CommandError):
    """An action failed; the next build continues there."""

    def __init__(self, action: str, cause: ActionFailed, *, plan: bool = False) -> None:
        advice = (
            "Nothing was changed. Fix the cause, and run the same command again."
            if plan
            else "Earlier steps are kept. Fix the cause, and run the same command again to continue."
        )
        super().__init__(f"the {'plan' if plan else 'build'} stopped at “{action}”: {cause}\n{advice}")


class Interruption(str):
    """A plan line for a step that interrupts visitors. `effect` is what they notice, for about `seconds`.

    Without `seconds`, the build does not end the effect.
    """

    __slots__ = ()

    def __new__(cls, step: str, effect: str, seconds: int | None = None) -> Self:
        """The line `step; effect for about N s`."""
        return super().__new__(cls, f"{step}; {effect}" + (f" for about {seconds} s" if seconds else ""))


class Remark(str):
    """A plan line that a build also prints when it has too many others to list."""

    __slots__ = ()


class OnlyForUser(str):
    """A plan line for something that only this user's state lacks: the target is as its file declares it."""

    __slots__ = ()


class NoConsent(CommandError):
    """A step would interrupt the visitors of a live site, and the user has not agreed."""


@runtime_checkable
class SupportsManualSettings(Protocol):
    """An action that also reports manual settings, which a build does not change."""

    def list_manual_settings(self) -> Sequence[str]:
        """Settings that were added manually, a line each."""


class Action(Protocol):
    """One step of a build."""

    @property
    def name(self) -> str:
        """The state that the action creates, in a few words."""

    def pending(self) -> Sequence[str]:
        """The steps that are needed, a line each. Changes nothing.

        A step that visitors of a live site notice is an `Interruption`.
        """

    def apply(self) -> None:
        """Do the pending steps; raises ActionFailed. Not called if there are none."""
