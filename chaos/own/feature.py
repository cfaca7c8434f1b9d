"""Reads the scenarios of a feature file as people save it: with their backgrounds, and one for each row of examples."""

import copy
import difflib
import os
import re
import textwrap
import unicodedata
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise, takewhile
from pathlib import Path
from typing import Any

from gherkin.errors import CompositeParserException, ParserException
from gherkin.parser import Parser
from gherkin.pickles.compiler import Compiler
from gherkin.token_matcher import TokenMatcher

from chaos.faults.selection import suggest_names
from chaos.own.keywords import ENGLISH, HEADINGS, STEPS, Keywords, guess_keywords
from chaos.own.tags import looks_like_skip
from common.errors import CommandError
from common.text import WIDTH, escape_line, fill

FILE_MAX_BYTES = 2**18
# Nights set this variable for their commands. They run no own drills, so a half-written one must not stop them.
NO_OWN_DRILLS = "HAPROOF_NO_OWN_DRILLS"
Node = Mapping[str, Any]  # of Gherkin's syntax tree


@dataclass(frozen=True)
class Place:
    """A line of a file. For a scenario of an outline, `row` is the line of its examples."""

    file: Path
    line: int
    row: int = 0

    def __str__(self) -> str:
        examples = f" (with the examples in line {self.row})" if self.row else ""
        return escape_line(f"{self.file}:{self.line}{examples}")


class FeatureInvalid(CommandError):
    """A feature file has an error. The message is `file:line: what is wrong; what to write`."""

    def __init__(self, place: Place, message: str) -> None:
        first, *rest = map(escape_line, message.split("\n"))
        lines = [f"{place}: {first}", *(f"  {line}" for line in rest)]
        super().__init__("\n".join(fill(line, "", "  ") for line in lines))


@dataclass(frozen=True)
class WrittenStep:
    """A step, with the values of its examples."""

    place: Place
    keyword: str
    text: str
    keywords: Keywords = ENGLISH


@dataclass(frozen=True)
class WrittenScenario:
    """A scenario; `steps` begin with those of its backgrounds."""

    place: Place
    title: str
    steps: tuple[WrittenStep, ...]
    keywords: Keywords = ENGLISH

    @property
    def text(self) -> str:
        """The scenario as Gherkin."""
        return "\n".join([f"Scenario: {self.title}", *(f"  {step.keyword}{step.text}" for step in self.steps)])


def list_feature_files(environment_file: Path) -> list[Path]:
    """The feature files beside an environment file, without the hidden ones that editors and macOS leave."""
    if os.environ.get(NO_OWN_DRILLS):
        return []
    return sorted(file for file in environment_file.parent.glob("[!.]*") if file.suffix.lower() == ".feature")


def read_scenarios(file: Path, is_step: Callable[[str], bool]) -> list[WrittenScenario]:
    """The scenarios of a file, if any; raises FeatureInvalid. `is_step` knows the sentences of steps."""
    lines = _read_lines(file)
    document, keywords = _parse(file, lines)
    nodes = list(_walk(document))
    for node in nodes:
        _check_description(file, node, lines, is_step, keywords)
        _check_node(file, node, keywords)
    by_id = {node["id"]: node for node in nodes if "id" in node}
    return [_convert(file, scenario, by_id, keywords) for scenario in _compile(file, document)]


def _compile(file: Path, document: Node) -> Sequence[Node]:
    escaped: Any = {**copy.deepcopy(document), "uri": file.name}
    for node in _walk(escaped):
        for cell in node.get("tableHeader", {}).get("cells", ()):
            cell["value"] = re.escape(cell["value"])  # the compiler takes the name of a column for a pattern
    return Compiler().compile(escaped)


def _read_lines(file: Path) -> list[str]:
    try:
        with file.open("rb") as opened:
            content = opened.read(FILE_MAX_BYTES + 1)
    except OSError as error:
        raise FeatureInvalid(Place(file, 1), f"cannot be read: {error.strerror}") from error
    if len(content) > FILE_MAX_BYTES:
        raise FeatureInvalid(Place(file, 1), f"larger than {FILE_MAX_BYTES // 1024} KiB; expected a few scenarios")
    lines = []
    for number, raw in enumerate(content.splitlines(), 1):
        try:
            line = raw.decode("utf-8-sig")
        except UnicodeDecodeError:
            raise FeatureInvalid(Place(file, number), "not UTF-8; save the file as text in UTF-8") from None
        line = re.sub(r"\s", " ", line)  # also tabs, and the spaces of word processors
        if control := next((letter for letter in line if unicodedata.category(letter) == "Cc"), ""):
            message = f"the control character U+{ord(control):04X}; save the file as text in UTF-8"
            raise FeatureInvalid(Place(file, number), message)
        indent = "".join(takewhile(lambda letter: letter == " " or _is_invisible(letter), line))
        # The accent of a keyword may be saved as a character of its own. Titles stay: they name the drills.
        lines.append(re.sub(r"^[^ :|]+", lambda word: unicodedata.normalize("NFC", word[0]), line.removeprefix(indent)))
    return lines


def _is_invisible(letter: str) -> bool:
    """Whether it is a zero-width space, a soft hyphen or the like, which come with text from web pages."""
    return unicodedata.category(letter) == "Cf"


def _parse(file: Path, lines: Sequence[str]) -> tuple[Node, Keywords]:
    matcher = TokenMatcher()
    try:
        return Parser().parse("\n".join(lines), matcher), Keywords(matcher.dialect_name)
    except (CompositeParserException, ParserException) as error:
        first = error.errors[0] if isinstance(error, CompositeParserException) else error
        number = min(first.location["line"], len(lines))
        message = _explain(str(first), lines[number - 1].strip(), lines, Keywords(matcher.dialect_name))
        raise FeatureInvalid(Place(file, number), message) from error


def _explain(message: str, line: str, lines: Sequence[str], keywords: Keywords) -> str:
    """The parser's message without the names of its tokens."""
    message = message.partition("): ")[2]
    if message.startswith("unexpected end of file"):
        return "the file ends too early; complete or remove its last lines"
    if not message.startswith("expected: "):
        return message
    found, word = f"“{textwrap.shorten(line, WIDTH) if ' ' in line else line[:WIDTH]}”", line.partition(" ")[0]
    feature, background, scenario = map(keywords.spell, ("feature", "background", "scenario"))
    if "#FeatureLine" in message:
        if other := guess_keywords(line, lines):
            return f"{found} needs “# language: {other.language}” as the first line; or write “{feature} NAME”"
        return f"not Gherkin: {found}; begin with the lines “{feature} NAME” and “{scenario} NAME”"
    if keywords.begins(line, *HEADINGS, *STEPS):
        order = f"one {feature}, its {background}, then each {scenario} with its steps".replace(":", "")
        return f"{found} cannot be here; expected {order}"
    return f"not Gherkin: {found}; {_suggest_keyword(word, keywords, *HEADINGS, *STEPS)}"


def _suggest_keyword(word: str, keywords: Keywords, *kinds: str) -> str:
    word = word.capitalize()
    if meant := next((kind for kind in kinds if ENGLISH.begins(f"{word} ", kind)), ""):
        return f"did you mean {keywords.spell(meant)}?"
    return suggest_names(word, [keywords.spell(kind) for kind in kinds])


def _walk(value: object) -> Iterator[Node]:
    if isinstance(value, Mapping):
        yield value
        value = list(value.values())
    for child in value if isinstance(value, list) else ():
        yield from _walk(child)


def _locate(file: Path, node: Node, row: int = 0) -> Place:
    return Place(file, node["location"]["line"], row)


def _check_description(
    file: Path, node: Node, lines: Sequence[str], is_step: Callable[[str], bool], keywords: Keywords
) -> None:
    """After a misspelled keyword, Gherkin takes steps for a description: a drill or a limit would vanish."""
    for above, line in pairwise(["", *filter(None, map(str.strip, node.get("description", "").split("\n")))]):
        word, _, rest = line.partition(" ")
        if not (is_step(rest) or is_step(line) or _looks_like_scenario(above, line, keywords)):
            continue
        start = node["location"]["line"]
        number = next(at for at, other in enumerate(lines[start:], start + 1) if other.strip() == line)
        if word == "*" or keywords.begins(line, *STEPS):
            message = f"this step is in no scenario; write “{keywords.spell('scenario')} NAME” above it, with the colon"
        else:
            message = f"“{word}” begins no step; {_suggest_keyword(word, keywords, *STEPS)}"
        raise FeatureInvalid(Place(file, number), message)


def _looks_like_scenario(above: str, line: str, keywords: Keywords) -> bool:
    """Whether two lines are a heading and a step, or two steps. One line of prose may well begin with “When”."""
    line = line.capitalize()
    if keywords.begins(above, "given", "when") and keywords.begins(line, "then"):
        return True
    kinds = ("background", "scenario", "scenarioOutline")
    headings = [re.split("[ :]", heading)[0] for heading in (*keywords.list_all(*kinds), *ENGLISH.list_all(*kinds))]
    word = re.split("[ :]", above)[0].capitalize()
    has_keyword = keywords.begins(line, *STEPS) or ENGLISH.begins(line, *STEPS)
    return has_keyword and bool(difflib.get_close_matches(word, headings, cutoff=0.75))


def _check_node(file: Path, node: Node, keywords: Keywords) -> None:
    """Refuse what would have no effect, although its writer expects one."""
    for tag in node.get("tags", ()):
        if looks_like_skip(tag["name"]):
            advice = "remove the tag, and put # before each line of a scenario that must not run"
            raise FeatureInvalid(_locate(file, tag), f"{tag['name']} would not keep a drill from running; {advice}")
    if argument := node.get("dataTable") or node.get("docString"):
        advice = f"for several values, write “{keywords.spell('examples')}” above the table"
        raise FeatureInvalid(_locate(file, argument), f"a step takes no table or text; {advice}")
    if "tableBody" in node and not node["tableBody"]:
        raise FeatureInvalid(_locate(file, node), "no examples; add a row of names, and a row of values below it")


def _convert(file: Path, compiled: Node, by_id: Mapping[str, Node], keywords: Keywords) -> WrittenScenario:
    scenario, *rows = (by_id[key] for key in compiled["astNodeIds"])
    row = rows[0]["location"]["line"] if rows else 0
    title = " ".join(compiled["name"].split())
    if not title:
        raise FeatureInvalid(_locate(file, scenario), "this scenario has no name; write one after the colon")
    if rows:  # the title tells the rows apart
        values = [cell["value"] for cell in rows[0]["cells"]]
        names = next(one["tableHeader"]["cells"] for one in scenario["examples"] if rows[0] in one["tableBody"])
        others = [
            value for name, value in zip(names, values, strict=True) if f"<{name['value']}>" not in scenario["name"]
        ]
        title += f" ({' '.join(', '.join(others).split())})" if others else ""
    steps = []
    for step in compiled["steps"]:
        node = by_id[step["astNodeIds"][0]]
        place = _locate(file, node, row if step["text"] != node["text"] else 0)
        if unfilled := re.search(r"<[^<>]+>", step["text"]):
            if node not in scenario["steps"]:
                advice = "a background has none, so write the value here"
            elif rows:
                advice = suggest_names(unfilled[0], [f"<{name['value']}>" for name in names])
            else:
                advice = f"below the steps, add “{keywords.spell('examples')}” and a table with this column"
            raise FeatureInvalid(place, f"no examples fill in {unfilled[0]}; {advice}")
        visible = "".join(letter for letter in step["text"] if not _is_invisible(letter))
        steps.append(WrittenStep(place, node["keyword"], " ".join(visible.split()), keywords))
    return WrittenScenario(_locate(file, scenario, row), title, tuple(steps), keywords)
