"""Decides whether an import may take a site's files: all that the old site protected must stay protected."""

import os
import re
import stat
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from provisioning.protection.files import CODE_FOLDER, is_backup, list_unreadable
from provisioning.protection.htaccess import NAME, AccessFile, quote
from provisioning.protection.servers import IIS, SERVER_FILE, list_iis_rules, list_server_rules

ADVICE = (
    "Change your copy of the site. If a rule protects no file, delete the rule. If it does, close the file's folder "
    f"with a {NAME} that says “Require all denied”, or delete the file; then delete the rule. See docs/import.md."
)
NOT_SEARCHED = ("wp-content", "wp-admin", "wp-includes", "vendor", "node_modules", ".git")  # for servers' files


@dataclass(frozen=True)
class Review:
    """`entries` are the files and folders that the import takes, and `rules` the translation of each `.htaccess`.

    `links` are the entries that were symbolic links. The replicas refuse `refused_paths` in any case.
    """

    folder: Path
    entries: Mapping[str, os.stat_result]
    rules: Mapping[str, AccessFile]
    links: Sequence[str]
    refused_paths: Sequence[re.Pattern[str]]

    def list_problems(self, old_path: str) -> Iterator[str]:
        """What could become public; `old_path` is the path of the old site's address, such as `/blog`."""
        for name, file in self.rules.items():
            yield from (f"{name}, {problem}" for problem in file.problems)
            for guard in file.guards if old_path else ():
                if re.search(rf"{re.escape(old_path)}\b", guard.text.replace("\\", "")):
                    yield f"{name}, {quote(guard)}: the new site is not below {old_path}"
        for link in self.links:
            if any(file.refuses_links for file in self._list_rules_above(link)) and not self._is_closed(link):
                yield f"{link} is a link, which the Options of a {NAME} kept Apache from following; delete it"
        yield from self._list_scripts()
        yield from self._list_other_servers()
        yield from self._list_private_files()

    def list_remarks(self) -> Iterator[str]:
        """What becomes of the rules."""
        if NAME not in self.rules:
            if any(name.startswith("wp-content/uploads/") for name in self.entries):
                yield f"keep no access rules of the site's root: copy its {NAME}, if any, beside wp-content"
        elif self.rules[NAME].guards:
            yield f"keep the access rules and redirects of {NAME}, without its settings for caches, HTTPS and PHP"
        else:
            yield f"leave out {NAME}: it has no access rules"
        for name, file in self.rules.items():
            if name != NAME and file.disabled_lines:
                lines = ", ".join(str(number + 1) for number in sorted(file.disabled_lines))
                yield f"adapt {name} to the replicas' Apache: comment out line {lines}"

    def _list_rules_above(self, name: str) -> list[AccessFile]:
        """The nearest comes first."""
        paths = (str(parent / NAME) for parent in PurePosixPath(name).parents)
        return [self.rules[path] for path in paths if path in self.rules]

    def _find_decision(self, name: str) -> AccessFile | None:
        """The nearest file below the root that closes or opens its whole folder."""
        below_root = (file for file in self._list_rules_above(name) if file is not self.rules.get(NAME))
        return next((file for file in below_root if file.is_closed or file.is_opened), None)

    def _is_closed(self, name: str) -> bool:
        file = self._find_decision(name)
        return self._is_refused(name) or bool(file and not file.is_opened)

    def _is_refused(self, name: str) -> bool:
        return any(pattern.search(f"/{name}") for pattern in self.refused_paths)

    def _list_scripts(self) -> Iterator[str]:
        endings = tuple({ending for file in self.rules.values() for ending in file.script_endings} - {".php", ".phtml"})
        for name in (name for name in self.entries if name.lower().endswith(endings) and not self._is_closed(name)):
            if any(name.lower().endswith(tuple(file.script_endings)) for file in self._list_rules_above(name)):
                yield f"{name} was a CGI script by a {NAME}, and visitors could download it"

    def _list_other_servers(self) -> Iterator[str]:
        # Plugins bring examples for nginx, and close their folders for all servers alike.
        own = (name for name in self.entries if name.lower().endswith(f"/{IIS}") or not CODE_FOLDER.match(name))
        for name in (*self._list_beside(), *own):
            path = self.folder / name
            is_iis = path.name.lower() == IIS
            if not (is_iis or SERVER_FILE.fullmatch(path.name)) or path.is_dir():
                continue
            if name in self.entries and is_iis and self._is_closed(name):
                continue
            try:
                content = path.read_bytes()
            except OSError as error:
                yield f"{name} cannot be read: {error.strerror}"
                continue
            rules = list_iis_rules(content) if is_iis else list_server_rules(content.decode(errors="replace"))
            yield from (f"{name}, {rule}: the replicas' Apache does not read this file" for rule in rules)

    def _list_beside(self) -> Iterator[str]:
        for place, folders, files in os.walk(self.folder):
            folders[:] = sorted({*folders} - {*NOT_SEARCHED})
            yield from (str((Path(place) / name).relative_to(self.folder)) for name in sorted(files))

    def _list_private_files(self) -> Iterator[str]:
        for name, cause in list_unreadable(self.entries):
            if not name.endswith((".php", f"/{IIS}")) and not self._is_closed(name):
                mode = stat.S_IMODE(self.entries[cause].st_mode)
                yield f"{cause} has the mode {mode:03o}, which kept the old web server out; if it is public: chmod a+rX"
        for name, status in self.entries.items():
            if (
                stat.S_ISREG(status.st_mode)
                and is_backup(name)
                and not (self._is_refused(name) or self._find_decision(name))
            ):
                yield f"{name} looks like a backup; if it is public, put “Require all granted” in a {NAME} beside it"
