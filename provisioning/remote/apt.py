"""Reads an apt repository as the machines will: its key, its suite, its components and its packages."""

import gzip
import lzma
import re
import zlib
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from functools import cache

from clients.local_state import State
from provisioning.actions.package_keys import UsedSource
from provisioning.actions.preparation import signing_key
from provisioning.openpgp import list_unknown_signers, read_expiry
from provisioning.remote.findings import Problem, blaming, download
from provisioning.target.releases import parse_version

FORMS: Mapping[str, Callable[[bytes], bytes]] = {".gz": gzip.decompress, ".xz": lzma.decompress, "": bytes}
INDEX = "binary-amd64/Packages"


class Repository:
    """The repository of a source. Every method raises Problem."""

    def __init__(self, used: UsedSource) -> None:
        self._used, self._source, self._key = used, used.source, f"{used.section}.packages"
        # Not `cached_property`: in Python 3.11, one slow repository would lock all others.
        self._release, self._versions = cache(self._read_release), cache(self._read_versions)

    def check_key(self, state: State) -> None:
        """The key is the pinned one, has signed the repository, and apt accepts its dates and algorithms."""
        setting, url = f"{self._key}.key_url", str(self._source.key_url)
        with blaming(setting, url):
            key = signing_key(self._source, state)
        expiry, now = read_expiry(key), datetime.now(UTC)
        if expiry and expiry <= now and not self._used.outlives(expiry):
            raise Problem(setting, f"{self._used.describe(expiry, now)}; {self._used.remedy}")
        if reason := self._used.explain_refusal(key):
            raise Problem(setting, reason)
        if signers := list_unknown_signers(self._release(), key):
            raise Problem(setting, f"{self._source.index_url} is signed by the key {signers[0]}, which {url} lacks")

    def check_packages(self, names: tuple[str, ...], minor: str = "") -> None:
        """It has these packages, and the first of them in a `minor` version such as 1.36."""
        if missing := [name for name in names if name not in self._versions()]:
            setting = f"{self._key}.{'components' if self._source.components else 'url'}"
            raise Problem(setting, f"{self._source.index_url} has no package {', '.join(missing)} there")
        if minor:
            self.find_newest(names[0], minor)

    def list_releases(self, name: str) -> list[str]:
        """The releases of a package, oldest first, without the revisions of the package."""
        return sorted(self._versions().get(name, ()), key=parse_version)

    def find_newest(self, name: str, minor: str) -> str:
        """The newest release of a package in a `minor` version, without the revision of the package."""
        found = self.list_releases(name)
        if matching := [version for version in found if version.startswith(f"{minor}.")]:
            return matching[-1]
        text = f"{self._source.index_url} has no {name} {minor} (newest: {found[-1] if found else 'none'})"
        raise Problem(f"{self._used.section}.version", f"{text}; change this, or {self._key}.url")

    def _read_release(self) -> str:
        setting = f"{self._key}.url" + (" or .suite" if self._source.components else "")
        try:
            text = download(setting, f"{self._source.index_url}/InRelease").text
        except Problem as problem:
            if not problem.is_certain:
                raise
            text = download(setting, f"{self._source.index_url}/Release").text
        if not re.search(r"^SHA\d+:", text, re.MULTILINE):
            raise Problem(setting, f"{self._source.index_url} does not respond like a repository", is_certain=False)
        return text

    def _read_versions(self) -> dict[str, set[str]]:
        """By the name of each package, also of virtual ones."""
        versions: dict[str, set[str]] = {}
        for stanza in "\n\n".join(self._read_indexes()).replace("\r", "").split("\n\n"):
            fields = dict(re.findall(r"^(Package|Version|Provides): *(.+)", stanza, re.MULTILINE))
            version = fields.get("Version", "").rpartition(":")[2].partition("-")[0]
            versions.setdefault(fields.get("Package", ""), set()).add(version)
            for name in re.findall(r"(?:^|, *)([^\s,]+)", fields.get("Provides", "")):
                versions.setdefault(name, set())
        return versions

    def _read_indexes(self) -> Iterator[str]:
        listed = re.findall(r"^ +\w+ +\d+ +(?:\./)?(\S+)", self._release(), re.MULTILINE)
        offered = sorted({path.partition(f"/{INDEX}")[0] for path in listed if f"/{INDEX}" in path})
        if wrong := [name for name in self._source.components if name not in offered]:
            text = f"{self._source.index_url} has no {', '.join(wrong)}; it has {', '.join(offered) or 'none'}"
            raise Problem(f"{self._key}.components", text)
        for path in [f"{name}/{INDEX}" for name in self._source.components] or ["Packages"]:
            suffix = next((suffix for suffix in FORMS if path + suffix in listed), "")
            url = f"{self._source.index_url}/{path}{suffix}"
            try:
                yield FORMS[suffix](download(self._key, url).content).decode(errors="replace")
            except (Problem, OSError, EOFError, lzma.LZMAError, zlib.error) as error:
                raise Problem(self._key, f"{url} cannot be read", is_certain=False) from error  # apt knows more forms
