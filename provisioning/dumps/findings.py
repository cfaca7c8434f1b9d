"""What the owner learns about a dump."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from common.text import escape_line, limit_list

PROBLEMS_MAX = 8  # in one message


@dataclass
class Findings:
    """What a dump contains: `problems` keep it from being imported, `remarks` do not."""

    problems: list[str] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    tables: list[str] = field(default_factory=list)
    home: str = ""
    has_administrator: bool = False
    complete: bool = False
    options: dict[str, str] = field(default_factory=dict)  # those of WordPress that name files
    _unrelated_to_content: set[str] = field(default_factory=set, init=False)

    def add_other_problem(self, problem: str) -> None:
        """Add a problem that no correction on the old site solves."""
        self.problems.append(problem)
        self._unrelated_to_content.add(problem)

    @property
    def needs_correction(self) -> bool:
        """Whether a problem has to be corrected on the old site."""
        return not self._unrelated_to_content.issuperset(self.problems)


def format_problems(problems: Iterable[str], count_max: int = PROBLEMS_MAX) -> str:
    """A list of the distinct problems, to follow a colon."""
    return "".join(f"\n  - {escape_line(problem)}" for problem in limit_list([*dict.fromkeys(problems)], count_max))
