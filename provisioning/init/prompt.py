"""Answers from options, and else from the person at the terminal."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

import typer

from common.errors import CommandError
from common.text import escape_line, fill

SHORT_ANSWERS = {"y": "yes", "n": "no"}


class NoAnswer(CommandError):
    """An answer is missing or invalid; the message names its option."""


class InvalidAnswer(Exception):
    """An answer cannot be used; the message says what is expected."""


def print_refusal(cause: str) -> None:
    """Say why a question is asked again."""
    typer.echo(fill(escape_line(cause), "  "), err=True)


def name_option(key: str) -> str:
    """The option that answers a question."""
    return f"--{key.replace('_', '-')}"


@dataclass(frozen=True)
class Questions:
    """`given` has the values of options by key. Without `interactive`, there is no prompt, and defaults apply.

    `parse` makes a value of a key and its answer, or raises InvalidAnswer. Copies share `asked`, the keys of the
    questions so far.
    """

    given: Mapping[str, str]
    interactive: bool
    parse: Callable[[str, str], str] = lambda _key, answer: answer
    asked: set[str] = field(default_factory=set)

    def assume(self, answers: Mapping[str, str]) -> "Questions":
        """Questions without a prompt, which have these answers unless an option has another."""
        return replace(self, given={**answers, **self.given}, interactive=False)

    def check_options(self) -> None:
        """Raise NoAnswer for an invalid option, before the person has typed answers in vain."""
        for key, answer in self.given.items():
            self._parse_option(key, answer)

    def require_options_used(self) -> None:
        """Raise NoAnswer for options whose questions did not come up: the file would lack their values."""
        if unused := [name_option(key) for key in self.given if key not in self.asked]:
            raise NoAnswer(f"{', '.join(unused)}: of no use with the other answers; correct those, or leave it out")

    def _parse_option(self, key: str, answer: str) -> str:
        try:
            return self.parse(key, answer)
        except InvalidAnswer as error:
            raise NoAnswer(escape_line(f"{name_option(key)}: {error}")) from error

    def ask(self, key: str, question: str, default: str | None = None, *, hidden: bool = False) -> str:
        """A valid answer; the person is asked until there is one. Raises NoAnswer."""
        self.asked.add(key)
        if key in self.given:
            return self._parse_option(key, self.given[key])
        while self.interactive:
            typed = typer.prompt(question, default, hide_input=hidden, show_default=bool(default), err=True)
            try:
                return self.parse(key, str(typed).strip())
            except InvalidAnswer as error:
                print_refusal(str(error))
        if default is None:
            raise NoAnswer(f"{question}: there is no terminal to ask at; add {name_option(key)}")
        return default

    def choose(self, key: str, question: str, choices: Sequence[str], usual: str) -> str:
        """One of `choices`; without a prompt if there is only one. Raises NoAnswer.

        Without any choice this returns `usual`: the check of the host then says how to create it.
        """
        if len(choices) <= 1 and key not in self.given:
            return choices[0] if choices else usual
        among_choices = replace(self, parse=lambda _, answer: _parse_choice(answer, choices))
        return among_choices.ask(key, f"{question} ({', '.join(choices)})", usual if usual in choices else None)


def _parse_choice(answer: str, choices: Sequence[str]) -> str:
    if answer in choices or not choices:
        return answer
    meant = [choice for choice in choices if choice.lower() == SHORT_ANSWERS.get(answer.lower(), answer.lower())]
    if len(meant) != 1:
        raise InvalidAnswer(f"expected one of {', '.join(choices)}")
    return meant[0]
