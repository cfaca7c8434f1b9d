"""`haproof withdraw`: all caches forget a page at once."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from urllib.parse import unquote_to_bytes, urlsplit

import typer

from clients.ssh import Shell
from common.errors import ActionFailed, expecting
from common.parallel import in_parallel
from common.scripts import read_script
from environments.model import Machine
from provisioning.page_cache.layout import UNIT, URL_HEADER
from provisioning.page_cache.names import PUBLIC_KEYS
from provisioning.session import open_session

TIMEOUT_S = 20
URL_LENGTH_MAX = 500
EVERYTHING = "^/"


@dataclass(frozen=True)
class Removal:
    """What one cache has done: why it failed, or the number of removed copies for each pattern, None if unknown."""

    failure: str = ""
    copies: tuple[int | None, ...] = ()


def create_pattern(page: str, page_keys: Sequence[str] = ()) -> str:
    """The regular expression for the stored URLs of a page, under any host; raises ValueError.

    `page_keys` are the owner's query keys that select a page. A copy has several URLs, with # between them.
    The result has no quotes and no backslashes, which Varnish's command line would read.
    """
    url = urlsplit(page)
    if not (page.startswith("/") or (url.scheme in ("http", "https") and url.netloc)) or len(page) > URL_LENGTH_MAX:
        raise ValueError(f"expected a URL, or a path that starts with /, of up to {URL_LENGTH_MAX} characters")
    path = f"(?i)(^|#)(/index[.]php)?{_escape(url.path.removeprefix('/index.php').rstrip('/'))}/?"
    pairs = [pair.partition("=") for pair in url.query.split("&")]
    wanted = [
        f"(?=[^#]*[?&]{'(p|page_id)' if key in ('p', 'page_id') else _escape(key)}={_escape(value)}([&#]|$))"
        for key, _, value in pairs
        if any(fnmatchcase(key, known) for known in (*PUBLIC_KEYS, *page_keys))
    ]
    if wanted:
        return f"{path}{''.join(wanted)}[?]"
    # With a query, the path of the front page is that of all other pages.
    return f"{path}([?#]|$)" if url.path.removeprefix("/index.php").strip("/") else f"{path}([?](v|ver)=[^&#]*)?(#|$)"


def _escape(text: str) -> str:
    def escape(byte: int) -> str:
        letter = chr(byte)
        if letter.isascii() and letter.isalnum():
            return letter
        return f"([{letter}]|%{byte:02x})" if letter in "/-_.~!$&'()*+,;=:@" else f"%{byte:02x}"

    return "".join(map(escape, unquote_to_bytes(text)))


def create_ban(pattern: str) -> str:
    """The command of Varnish that drops the stored pages whose URL matches."""
    return f"ban obj.http.{URL_HEADER} ~ {pattern}"


def create_script(patterns: Sequence[str]) -> str:
    """The shell script that drops pages from the cache of its machine, and prints a line for each pattern."""
    return read_script(__file__, "withdraw.sh", *map(create_ban, patterns))


def remove_copies(shell: Shell, patterns: Sequence[str]) -> dict[Machine, Removal]:
    """Drop pages on all caches."""
    # A cache that has stopped has no pages.
    script = f"pidof -q {UNIT}d || {{ echo{' 0' * len(patterns)}; exit; }}\n{create_script(patterns)}"
    removals = dict.fromkeys(shell.environment.cache_machines, Removal("not reachable"))

    def withdraw(machine: Machine) -> None:
        with suppress(ActionFailed):
            result = shell.run(machine, script, timeout_s=TIMEOUT_S * len(patterns))
            copies = tuple(int(word) if word.isdecimal() else None for word in result.stdout.split())
            removals[machine] = Removal("Varnish has refused") if result.exit_code else Removal(copies=copies)

    in_parallel(list(removals), withdraw)
    return removals


def _describe(copies: int | None) -> str:
    words = {None: "removed all copies", 0: "had no copy", 1: "removed 1 copy"}
    return words.get(copies, f"removed {copies} copies")


def run(env: str, pages: Sequence[str], *, everything: bool) -> int:
    """Withdraw `pages` or `everything`, and print what each cache has removed; returns the exit code.

    Raises CommandError.
    """
    with expecting(ValueError):
        if bool(pages) is everything:
            raise ValueError("expected either URLs of pages or --all")
        session = open_session(env, start=False)
        if not (cache := session.environment.page_cache):
            raise ValueError("the environment has no [page_cache], so no page is stored")
        patterns = [EVERYTHING] if everything else [create_pattern(page, cache.page_query_keys) for page in pages]
    removals = remove_copies(session.shell, patterns)
    for machine, removal in removals.items():
        if removal.failure:
            typer.echo(f"{machine.name}: {removal.failure}")
        for page, copies in zip(pages or ["pages and files"], removal.copies, strict=False):
            typer.echo(f"{machine.name}: {_describe(copies)} of {page}")
    if has_failed := any(removal.failure for removal in removals.values()):
        typer.echo("A cache that still runs may keep the page: repeat this command.", err=True)
    return int(has_failed)
