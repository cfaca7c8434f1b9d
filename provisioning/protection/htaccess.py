"""Writes an old site's `.htaccess` for the replicas' Apache: with the same protection, or with a list of problems.

A line stays as it is or becomes a comment, so the rules keep their order and their line numbers.
"""

import codecs
import re
from dataclasses import dataclass, field

from provisioning.protection.directives import (
    BY_VISITOR,
    LOADED,
    UNKNOWN,
    WHOLE_SITE,
    Effect,
    Unportable,
    classify,
    is_closing,
    refuses_links,
)
from provisioning.protection.rewrites import Rewrite
from provisioning.protection.syntax import Directive, SectionError, parse

NAME = ".htaccess"
DISABLED = "# disabled by the import: "
# WordPress replaces all that is between these lines whenever it saves permalinks.
MARKER = re.compile(r"# (?:BEGIN|END) WordPress")
WORDPRESS_BLOCK = r"""# BEGIN WordPress
RewriteEngine On
RewriteBase /
RewriteRule .* - [E=HTTP_AUTHORIZATION:%{HTTP:Authorization}]
RewriteRule ^index\.php$ - [L]
RewriteCond %{REQUEST_FILENAME} !-f
RewriteCond %{REQUEST_FILENAME} !-d
RewriteRule . /index.php [L]
# END WordPress
"""
CONDITIONS = ("<ifmodule", "<ifversion")
FOR_FILES = ("<files", "<filesmatch")
ALL_FILES = re.compile(r"\*|(?:~ )?\^?\.[*+]?\$?")
PHP_FILES = re.compile(r"(?!.*(?<!p)html?\b).*ph[p(].*")
GROUPS = ("<limit", "<limitexcept", "<requireall", "<requireany")
ACCESS = {Effect.GUARDS, Effect.OPENS}
QUOTE_LENGTH_MAX = 100


@dataclass
class AccessFile:
    """The `content` for the new site; `guards` are its rules that may protect files.

    `is_closed`: it refuses all files of its folder. `is_opened`: it grants them all. Files with `script_endings` were
    programs, which the old server ran or refused.
    """

    content: bytes = b""
    problems: list[str] = field(default_factory=list)
    guards: list[Directive] = field(default_factory=list)
    disabled_lines: set[int] = field(default_factory=set)
    is_closed: bool = False
    is_opened: bool = False
    refuses_links: bool = False
    script_endings: set[str] = field(default_factory=set)


@dataclass(frozen=True)
class _Place:
    """The sections around a directive."""

    sections: tuple[Directive, ...] = ()

    @property
    def limits(self) -> list[Directive]:
        """Those that choose among requests."""
        others = (one for one in self.sections if one.name not in (*CONDITIONS, "<requireall", "<requireany"))
        return [one for one in others if one.name not in FOR_FILES or not ALL_FILES.fullmatch(one.arguments)]

    def enter(self, section: Directive) -> "_Place":
        return _Place((*self.sections, section))


def translate(content: bytes, *, is_root: bool) -> AccessFile:
    """The root's file keeps only its access rules and redirects; a folder's file keeps all that works."""
    # Apache reads bytes.
    lines = [line.decode(errors="surrogateescape") for line in content.removeprefix(codecs.BOM_UTF8).splitlines()]
    if b"\0" in content:
        return AccessFile(content, ["it is not a text in UTF-8; save it as one"])
    try:
        directives = parse(lines)
    except SectionError as error:
        return AccessFile(content, [f"line {error.line + 1}: {lines[error.line].strip()}: its other tag is missing"])
    translation = _Translation(is_root)
    translation.classify(directives, _Place())
    translation.select(directives, _Place(), is_active=True)
    file = translation.file
    if is_root:  # conditions without a rule would join WordPress's first one
        file.disabled_lines |= {line for condition in translation.conditions for line in condition.lines}
    file.disabled_lines |= {number for number, line in enumerate(lines) if is_root and MARKER.search(line)}
    # WordPress looks for its markers anywhere in a line.
    written = (
        DISABLED + MARKER.sub(lambda match: match[0][2:], line) if number in file.disabled_lines else line
        for number, line in enumerate(lines)
    )
    text = "".join(f"{line}\n" for line in written) + f"\n{WORDPRESS_BLOCK}" * is_root
    is_unchanged = not (is_root or file.disabled_lines or re.search(rb"\A\xef\xbb\xbf|\r(?!\n)", content))
    file.content = content if is_unchanged else text.encode(errors="surrogateescape")
    return file


def quote(directive: Directive) -> str:
    """The directive with its line, for a message."""
    text = directive.text if len(directive.text) <= QUOTE_LENGTH_MAX else f"{directive.text[:QUOTE_LENGTH_MAX]}…"
    return f"line {directive.lines[0] + 1}: {text}"


class _Translation:
    def __init__(self, is_root: bool) -> None:
        self.is_root, self.file = is_root, AccessFile()
        self.conditions: list[Directive] = []  # of the next rewrite rule
        self._effects: dict[int, Effect] = {}  # by first line; none for sections and for unportable rules
        self._closing: set[int] = set()
        self._exceptions: list[Directive] = []  # for some visitors, from the rewrite rules that follow
        self._rules_in_reach = 0

    def classify(self, directives: list[Directive], place: _Place) -> None:
        """Find the effect of each rule, in every section: the old server's modules are unknown."""
        for directive in directives:
            try:
                if directive.name.startswith("<"):
                    self.classify(directive.children, place.enter(directive))
                elif directive.name == "rewritecond":
                    self.conditions.append(directive)
                elif directive.name == "rewriterule":
                    self._classify_rewrite(directive, place)
                else:
                    self._classify_other(directive, place)
            except Unportable as reason:
                self._refuse(directive, str(reason))

    def _classify_rewrite(self, rule: Directive, place: _Place) -> None:
        rewrite, self.conditions = Rewrite(tuple(self.conditions), rule), []
        is_counted, self._rules_in_reach = self._rules_in_reach > 0, max(self._rules_in_reach - 1, rewrite.reach)
        effect = rewrite.classify(is_root=self.is_root and not is_counted)
        if (is_counted or rewrite.reach) and self._is_dropped(effect):
            raise Unportable("it belongs to a chain of rules, or to a jump, that would change")
        if effect is Effect.OBSOLETE and rule.words[1] == "-":
            self._exceptions.append(rule)
        while effect is Effect.GUARDS and self._exceptions:
            self._refuse(self._exceptions.pop(), BY_VISITOR)
        self._effects |= {part.lines[0]: effect for part in (*rewrite.conditions, rule)}
        if rewrite.is_closing and not place.limits:
            self._closing.add(rule.lines[0])

    def _classify_other(self, directive: Directive, place: _Place) -> None:
        for_php = any(one.name in FOR_FILES and PHP_FILES.fullmatch(one.arguments) for one in place.sections)
        effect = classify(directive, is_root=self.is_root, for_php=for_php)
        if is_closing(directive) and not place.limits:
            if self.is_root:
                raise Unportable(WHOLE_SITE)
            self._closing.add(directive.lines[0])
        self._effects[directive.lines[0]] = effect
        self.file.refuses_links |= refuses_links(directive)
        if directive.name == "addhandler" and directive.arguments.startswith("cgi-script"):
            self.file.script_endings.update(f".{ending.lower().lstrip('.')}" for ending in directive.words[1:])

    def select(self, directives: list[Directive], place: _Place, *, is_active: bool) -> None:
        """Disable lines; `is_active`: the replicas' Apache reads these directives."""
        for directive in directives:
            effect = self._effects.get(directive.lines[0])
            if directive.name.startswith("<"):
                self._select_section(directive, directives, place, is_active=is_active)
            elif effect and is_active and self._is_dropped(effect):
                self.file.disabled_lines.update(directive.lines)
            elif effect is Effect.GUARDS and is_active:
                self.file.guards.append(directive)
                self.file.is_closed |= directive.lines[0] in self._closing
            elif effect is Effect.OPENS and is_active and not place.limits:
                self.file.is_opened |= directive.name in ("require", "allow")

    def _select_section(self, section: Directive, siblings: list[Directive], place: _Place, *, is_active: bool) -> None:
        effects = self._list_effects(section)
        if section.name not in (*CONDITIONS, *FOR_FILES, *GROUPS):
            if effects & ACCESS:
                self._refuse(section, UNKNOWN)
            self.file.disabled_lines.update(line for one in section.walk() for line in one.lines if is_active)
            return
        if section.name in CONDITIONS and is_active and not _holds(section):
            others = [one for one in siblings if _is_alternative(one, section)]
            if Effect.GUARDS not in effects or any(ACCESS & self._list_effects(one) for one in others):
                is_active = False
            elif Effect.OPENS in effects and not self._is_self_contained(section):
                self._refuse(section, "the replicas' Apache would skip these rules")
            else:  # the rules then apply without the condition
                self.file.disabled_lines.update(section.lines)
        self.select(section.children, place.enter(section), is_active=is_active)

    def _is_self_contained(self, section: Directive) -> bool:
        """Whether no other rule protects anything, which this section's exceptions could undo."""
        own = {one.lines[0] for one in section.walk()}
        guards = {line for line, effect in self._effects.items() if effect is Effect.GUARDS}
        return self.is_root and guards <= own

    def _list_effects(self, section: Directive) -> set[Effect | None]:
        return {self._effects.get(one.lines[0]) for one in section.walk()}

    def _is_dropped(self, effect: Effect) -> bool:
        return effect is Effect.OBSOLETE or (self.is_root and effect is Effect.HARMLESS)

    def _refuse(self, directive: Directive, reason: str) -> None:
        self.file.problems.append(f"{quote(directive)}: {reason}")


def _holds(condition: Directive) -> bool:
    """Whether the replicas' Apache, which is of version 2.4, reads a section."""
    if condition.name == "<ifmodule":
        module = "".join(condition.words)  # Apache minds the case
        return bool(LOADED.fullmatch(module.removeprefix("!"))) != module.startswith("!")
    return bool(re.fullmatch(r">=? 2(?:\.[0-3](?:\.\d+)?)?|>= 2\.4(?:\.\d)?", condition.arguments))


def _is_alternative(one: Directive, other: Directive) -> bool:
    """Whether `one` is the section that the replicas read in place of `other`."""
    is_opposite = one.name == "<ifversion" or one.arguments.lstrip("!") == other.arguments.lstrip("!")
    return one.name == other.name and is_opposite and _holds(one)
