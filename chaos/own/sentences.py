"""The steps that an owner can write, and what each of them means."""

import difflib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from chaos.own.feature import FeatureInvalid, WrittenStep
from chaos.own.keywords import Keywords
from common.command import spell
from common.text import fill
from results.services import API, DATA, EDITORS, PAGES, VISITORS

HOLD_MIN_S, HOLD_MAX_S = 1.0, 3600.0
UNITS_S = {"s": 1, "second": 1, "seconds": 1, "min": 60, "minute": 60, "minutes": 60}
# What stands for a value in a sentence. A duration may be any text, so that a wrong one gets an error of its own.
BLANKS = {
    '"MACHINE"': '"(?P<machine>[^"]*)"',
    '"OTHERS"': '"(?P<others>[^"]*)"',
    '"FAULT"': '"(?P<fault>[^"]*)"',
    "N seconds": "(?P<duration>.+)",
}
QUOTATION_MARKS = str.maketrans(dict.fromkeys("“”„«»", '"'))


@dataclass(frozen=True)
class Sentence:
    """A step. A When injects `fault`, or the one that it names.

    A Then limits the outages of `services` to its duration, or to none. With `keeps_writes`, it needs a site on
    which the drill writes. What else it says, every drill checks.
    """

    keyword: str
    text: str
    meaning: str
    fault: str = ""
    services: tuple[str, ...] = ()
    keeps_writes: bool = False

    def __str__(self) -> str:
        return f"{self.keyword} {self.text}"

    def spell(self, keywords: Keywords) -> str:
        """The step as a file with these keywords has it."""
        return f"{keywords.spell(self.keyword.lower())} {self.text}"

    @cached_property
    def pattern(self) -> re.Pattern[str]:
        """Matches the sentence with any values."""
        parts = re.split(f"({'|'.join(BLANKS)})", self.text)
        return re.compile("".join(BLANKS.get(part) or re.escape(part) for part in parts), re.IGNORECASE)


def _limit(what: str, meaning: str, services: tuple[str, ...]) -> Sentence:
    return Sentence("Then", f"{what} for at most N seconds", meaning, services=services)


SENTENCES = (
    Sentence("Given", "visitors and editors at work", "Optional: they are in every drill."),
    Sentence("When", 'the power of "MACHINE" is cut for N seconds', "Without a shutdown.", "power cut"),
    Sentence("When", 'the network of "MACHINE" is down for N seconds', "All of its network cards.", "network down"),
    Sentence("When", '"MACHINE" is cut off from "OTHERS" for N seconds', "In both directions.", "partition"),
    Sentence("When", '"MACHINE" has the fault "FAULT" for N seconds', "Any fault."),
    Sentence("When", '"MACHINE" has the fault "FAULT" towards "OTHERS" for N seconds', "Any partition."),
    _limit("visitors are without pages", "Complete pages, on the LAN and at the public host.", PAGES),
    _limit("visitors are without the site", "Pages, and a small file that is requested more often.", VISITORS),
    Sentence("Then", "visitors notice nothing", "No request fails or hangs; there is no tolerance.", services=VISITORS),
    _limit("editors cannot publish", "Posts and uploads.", EDITORS),
    _limit("the database is unavailable", "Reads and writes.", DATA),
    _limit("the files are unavailable", "Reads and writes on a worker.", ("nfs/read", "nfs/write")),
    _limit("the Kubernetes API is unavailable", "Reads and writes.", API),
    Sentence("Then", "no acknowledged write is lost", "Optional: every drill demands it.", keeps_writes=True),
    Sentence("Then", "no acknowledged write is lost, doubled or changed", "The same.", keeps_writes=True),
    Sentence("Then", "the target is whole again by itself", "Optional: every drill demands it."),
)


def match_sentence(text: str) -> tuple[Sentence, Mapping[str, str]] | None:
    """The sentence of a step and its values; None if there is none."""
    plain = " ".join(text.translate(QUOTATION_MARKS).split()).removesuffix(".")
    matches = ((sentence, sentence.pattern.fullmatch(plain)) for sentence in SENTENCES)
    return next(((sentence, match.groupdict()) for sentence, match in matches if match), None)


def read_step(step: WrittenStep) -> tuple[Sentence, Mapping[str, str]]:
    """The sentence of a step and its values; raises FeatureInvalid with the most similar sentence."""
    if found := match_sentence(step.text):
        return found
    similar = _find_similar(step.text, similarity_min=0.4)
    suggestion = f"; did you mean\n  {similar.spell(step.keywords)}" if similar else ""
    listing = f"`{spell('haproof chaos')} steps` lists all steps"
    raise FeatureInvalid(step.place, f"unknown step “{step.text}”{suggestion}\n{listing}")


def resembles_step(text: str) -> bool:
    """Whether the text is a step, or one with a few slips."""
    return bool(match_sentence(text) or _find_similar(text, similarity_min=0.85))


def _find_similar(text: str, similarity_min: float) -> Sentence | None:
    by_shape = {_remove_values(sentence.text): sentence for sentence in SENTENCES}
    close = difflib.get_close_matches(_remove_values(text), by_shape, n=1, cutoff=similarity_min)
    return by_shape[close[0]] if close else None


def _remove_values(text: str) -> str:
    return re.sub(r"\d+", "N", re.sub(r'"[^"]*"', '""', text.translate(QUOTATION_MARKS)))


def read_duration_s(step: WrittenStep, text: str) -> float:
    """The seconds in a text such as “30 seconds”; raises FeatureInvalid."""
    # Three decimals are refused: in some countries, 1.000 is a thousand.
    match = re.fullmatch(r"([0-9]{1,6}(?:\.[0-9]{1,2})?) ?([a-z]+)", text.lower())
    if not match or match[2] not in UNITS_S:
        raise FeatureInvalid(step.place, f"“{text}” is no duration; write it like “30 seconds” or “1.5 minutes”")
    return float(match[1]) * UNITS_S[match[2]]


def read_hold_s(step: WrittenStep, text: str) -> float:
    """How many seconds a fault lasts; raises FeatureInvalid."""
    hold_s = read_duration_s(step, text)
    if not HOLD_MIN_S <= hold_s <= HOLD_MAX_S:
        span = f"from {HOLD_MIN_S:g} second to {HOLD_MAX_S / 60:g} minutes"
        raise FeatureInvalid(step.place, f"a fault cannot last {text}; write a duration {span}")
    return hold_s


def format_sentences() -> str:
    """All steps for a terminal, each with its meaning."""
    notes = (
        "A scenario has one When. MACHINE and OTHERS are a machine's name or a role, and FAULT is a fault: "
        f"`{spell('haproof chaos')} faults` lists both. A duration may be in minutes. A limit is for all outages "
        "together, also those in which only some requests fail."
    )
    lines = [f"{sentence}\n    {sentence.meaning}" for sentence in SENTENCES]
    return "\n".join([*lines, "", fill(notes), ""])
