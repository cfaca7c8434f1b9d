"""What a rule of mod_rewrite, with its conditions, means for the files of an import."""

import re
from dataclasses import dataclass

from provisioning.protection.directives import BY_VISITOR, UNKNOWN, WHOLE_SITE, Effect, Unportable, matches
from provisioning.protection.syntax import Directive

VARIABLE = re.compile(r"[%$]\{([^}]*)\}")
# What is the same on both servers, and for all visitors who send one request.
OF_REQUEST = re.compile(r"REQUEST_(?:URI|FILENAME|METHOD)|SCRIPT_FILENAME|QUERY_STRING|THE_REQUEST|DOCUMENT_ROOT")
OF_ORIGIN = re.compile(
    r"(?i)(?:ENV:)?HTTPS|SERVER_(?:PORT|NAME)|REQUEST_SCHEME|HTTP_HOST|HTTP:(?:Host|CF-Visitor|X-Forwarded-(?:Proto|SSL))"
)
OF_FORMAT = re.compile(r"(?i)HTTP[_:]Accept(?:-Encoding)?")
EVERYTHING = re.compile(r"\^?(?:/\?)?(?:(?:\(\.[*+]\)|\.[*+])\$?|\.\??)?")
SAME_PATH = re.compile(r"(?i)(?:http(?:s|%\d|%\{ENV:\w+\})?|%\{\w+(?::\w+)?\})://[^?]*(?:%\{REQUEST_URI\}|\$[01])")
SAME_HOST = "://%{"
SAME_URL = re.compile(r"https://%\{(?:HTTP_HOST|SERVER_NAME)\}/?%\{REQUEST_URI\}")
# The copy of a page in a cache's folder, and the compressed or converted copy of a file.
COPY = re.compile(r"(?i)wp-content/(?:cache|litespeed|endurance-page-cache)/|(?:\.(?:webp|avif|gz|br)|%\{ENV:\w+\})$")
FRONT_CONTROLLER = re.compile(r"(?:/[\w/.-]*)?index\.php")
SCRIPT_BESIDE = re.compile(r"/?(?!/|wp-|index\.php|[$%])[^?:]*\.php")
NAMED_FLAGS = {"forbidden": "f", "gone": "g", "redirect": "r", "last": "l", "skip": "s", "chain": "c", "proxy": "p"}
NAMED_FLAGS |= {"handler": "h", "next": "n", "env": "e", "passthrough": "pt"}


@dataclass(frozen=True)
class Rewrite:
    """A RewriteRule with the RewriteCond before it."""

    conditions: tuple[Directive, ...]
    rule: Directive

    @property
    def flags(self) -> dict[str, str]:
        """The values by the short names."""
        pairs = (flag.partition("=") for flag in "".join(self.rule.words[2:3]).strip("[]").lower().split(","))
        return {NAMED_FLAGS.get(name, name): value for name, _, value in pairs}

    @property
    def reach(self) -> int:
        """The number of following rules that it may skip; raises Unportable."""
        if not (count := self.flags.get("s", "1" if "c" in self.flags else "0")).isdecimal():
            raise Unportable(UNKNOWN)
        return int(count)

    @property
    def is_closing(self) -> bool:
        """Whether it refuses every request."""
        has_limits = any(not EVERYTHING.fullmatch("".join(one.words[1:2])) for one in self.conditions)
        return "f" in self.flags and bool(EVERYTHING.fullmatch(self.rule.words[0])) and not has_limits

    def classify(self, *, is_root: bool) -> Effect:
        """Raises Unportable."""
        if (
            not self.rule.words[1:]
            or any(not one.words[1:] for one in self.conditions)
            or {"p", "h", "n"} & {*self.flags}
        ):
            raise Unportable(UNKNOWN)
        (pattern, target, *_), flags = self.rule.words, {*self.flags}
        stops = bool(flags & {"f", "g"}) or self.flags.get("r", "").startswith(("4", "5"))
        if not stops and (effect := self._classify_common_block(pattern, target, is_root=is_root)):
            return effect
        if target == "-" and not stops and "r" not in flags:
            if not flags & {"l", "end", "s", "c", "pt"}:
                return Effect.HARMLESS
            # Without an exception, the rules after it protect more.
            return Effect.OBSOLETE if self._list_foreign_variables() else Effect.OPENS
        self._require_portable(pattern, "" if stops else target, is_root=is_root)
        return Effect.GUARDS

    def _classify_common_block(self, pattern: str, target: str, *, is_root: bool) -> Effect | None:
        """WordPress's permalinks, redirects to HTTPS or to the canonical host, and the rules of caches."""
        foreign = self._list_foreign_variables()
        keeps_path = SAME_URL.fullmatch(target) or (EVERYTHING.fullmatch(pattern) and (is_root or SAME_HOST in target))
        if keeps_path and SAME_PATH.fullmatch(target.replace("\\", "")):  # cPanel writes a backslash before each sign
            # A condition such as `!^/.well-known` only exempts a path.
            picks_paths = any(OF_REQUEST.search(one.words[0]) and one.words[1][:1] != "!" for one in self.conditions)
            if foreign and all(map(OF_ORIGIN.fullmatch, foreign)) and not picks_paths:
                return Effect.OBSOLETE
        if "r" in self.flags:
            return None
        if any(
            re.fullmatch(r"%\{(REQUEST|SCRIPT)_FILENAME\} !-f( \[nc\])?", one.arguments, re.I) for one in self._all_of
        ):
            is_wordpress = is_root and FRONT_CONTROLLER.fullmatch(target)
            return Effect.SUPPORTS if is_wordpress and target == "/index.php" else Effect.HARMLESS
        if foreign and all(map(OF_FORMAT.fullmatch, foreign)):
            return Effect.HARMLESS
        # A copy has the name of its original, and is used only if it exists. Any other file hides the original.
        exists = any(one.words[1].lower() in ("-f", "-s") for one in self.conditions)
        return Effect.HARMLESS if exists and COPY.search(target) and re.search(r"[$%][\d{]", target) else None

    @property
    def _all_of(self) -> list[Directive]:
        """The conditions that must hold, whatever the others say."""
        has_or = [bool(re.search(r"(?i)\b(or|ornext)\b", "".join(one.words[2:]))) for one in self.conditions]
        return [one for at, one in enumerate(self.conditions) if not any(has_or[max(at - 1, 0) : at + 1])]

    def _list_foreign_variables(self) -> list[str]:
        texts = ["%{expr}" if one.words[0] == "expr" else " ".join(one.words) for one in self.conditions]
        return [name for text in texts for name in VARIABLE.findall(text) if not OF_REQUEST.fullmatch(name)]

    def _require_portable(self, pattern: str, target: str, *, is_root: bool) -> None:
        in_target = [name for name in VARIABLE.findall(target) if not OF_REQUEST.fullmatch(name)]
        if foreign := self._list_foreign_variables():
            by_origin = all(map(OF_ORIGIN.fullmatch, foreign))
            raise Unportable("it depends on the old site's address" if by_origin else BY_VISITOR)
        if not all(map(OF_ORIGIN.fullmatch, in_target)):
            raise Unportable(UNKNOWN)
        for subject, test, *_ in (one.words for one in self.conditions):
            is_file_test = re.fullmatch(r"!?-[a-zA-Z]", test)
            is_path = "FILENAME" in subject and re.match(r"!?[\^=]?\\?/(?!wp-)\w", test)
            if is_path or (
                is_file_test and not re.match(r"%\{\w+FILENAME\}|%\{DOCUMENT_ROOT\}/?(?:wp-|[%$])", subject)
            ):
                raise Unportable("it needs a path of the old server")
        if (is_root or target.startswith("/")) and SCRIPT_BESIDE.match(target):
            raise Unportable("it needs a script that is not copied")
        if is_root and not self.conditions and matches(pattern, ""):
            raise Unportable(WHOLE_SITE)
