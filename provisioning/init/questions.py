"""Answers from options, and else from the person at the terminal."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import typer


class NoAnswer(Exception):
    """An answer is missing or invalid; the message names its option."""


def name_option(key: str) -> str:
    """The option that answers a question."""
    return f"--{key.replace('_', '-')}"


@dataclass(frozen=True)
class Questions:
    """`given` has the values of options by key. Without `interactive`, there is no prompt, and defaults apply."""

    given: Mapping[str, str]
    interactive: bool

    def ask(self, key: str, question: str, default: str | None = None, *, hidden: bool = False) -> str:
        """The answer; raises NoAnswer if there is none, and no default."""
        if key in self.given:
            return self.given[key]
        if self.interactive:
            return str(typer.prompt(question, default, hide_input=hidden, show_default=bool(default), err=True)).strip()
        if default is None:
            raise NoAnswer(f"{question}: there is no terminal to ask at; add {name_option(key)}")
        return default

    def choose(self, key: str, question: str, choices: Sequence[str], usual: str) -> str:
        """One of `choices`; without a prompt if there is only one. Raises NoAnswer.

        Without any choice this returns `usual`: the check of the host then says how to create it.
        """
        if len(choices) <= 1 and key not in self.given:
            return choices[0] if choices else usual
        while True:
            answer = self.ask(key, f"{question} ({', '.join(choices)})", usual if usual in choices else None)
            if answer in choices or not choices:
                return answer
            if key in self.given:
                raise NoAnswer(f"{name_option(key)}: expected one of {', '.join(choices)}")
