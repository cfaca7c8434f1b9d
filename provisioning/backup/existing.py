"""A site to import: a folder with the site's `wp-content` and a dump of the site's database (docs/import.md)."""

import math
import os
import re
import stat
import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from clients.ssh import Shell
from common.errors import ActionFailed
from common.text import escape_line, limit_list
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.backup import content
from provisioning.backup.content import CONTENT, ContentWalk
from provisioning.backup.inventory import Inventory
from provisioning.backup.omissions import ALL_IN_ONE, lacks_activations, list_files_beside, list_missing_parts
from provisioning.backup.package import read_package
from provisioning.backup.settings import create_file_job
from provisioning.dumps.errors import DumpFileError
from provisioning.dumps.findings import Findings, format_problems
from provisioning.dumps.placeholder import PLACEHOLDER
from provisioning.dumps.plan import ImportPlan, plan_import
from provisioning.dumps.site import PREFIX
from provisioning.dumps.unpack import EXPORT_ADVICE, is_from_finder, read_chunks, refuse_other_database
from provisioning.php import read_files
from provisioning.protection.review import ADVICE, Review

COPY_TIMEOUT_S = 24 * 3600
OWNER = "www-data"  # as in `nodes.nfs`, which only pyinfra's process can import
# The endings of a dump's name. Other archives count only if there is no such file: they may contain the site's files.
DUMP_ENDINGS, ARCHIVE_ENDINGS = (".sql", ".sql.gz"), (".gz", ".bz2", ".xz", ".zip")
SQLITE_FILES = (f"{CONTENT}/database/.ht.sqlite",)  # of WordPress's plugin for SQLite
NAMES_MAX = 10  # of files in one remark
RULES_MAX = 40  # in one message
MEMORY_RESERVE = 1.5  # room for growth; NDB also keeps 5 % for restarts


@dataclass(frozen=True)
class SiteFolder:
    """A WordPress in a folder; `remarks` says what is different after the import."""

    folder: Path
    dump: Path
    remarks: tuple[str, ...]
    identity: str = ""
    administrator: str = ""
    inventory: Inventory | None = None

    def __str__(self) -> str:
        return f"the site in {self.folder}"

    def copy_files(self, shell: Shell, machine: Machine, folder: str) -> str:
        """Copy `wp-content` and the root's access rules; the image adds WordPress itself. Raises ActionFailed."""
        site = f"{folder}/site"
        chown = f"test $(id -u) != 0 || chown -R {OWNER}:{OWNER} {site}"  # on a NAS, their owner has written them
        script = create_file_job(f"rm -rf {folder} && mkdir -p {site} && tar -C {site} -xf - && {{ {chown}; }}")
        archive = (sys.executable, "-m", content.__name__, str(self.folder), str(self.dump))
        shell.pipe(archive, machine, script, timeout_s=COPY_TIMEOUT_S)
        return site

    def create_dump_command(self, *_: object) -> Sequence[str]:
        """The local command that prints the converted dump."""
        return (sys.executable, "-m", "provisioning.dumps", str(self.dump), self.administrator)


def read_site_folder(environment: Environment, folder: Path) -> SiteFolder:
    """The site in `folder`; raises ActionFailed with everything that cannot be imported."""
    dump, site, findings = _find_dump(folder), environment.wordpress, Findings()
    plan = plan_import(read_chunks(dump), findings, site.admin_user)
    if findings.problems:
        advice = "\nCorrect that on the old site, and make a new dump." if findings.needs_correction else ""
        raise ActionFailed(f"{_format_refusal(dump)}:{format_problems(findings.problems)}{advice}")
    rows = _apply_package(folder, dump, plan, findings)
    walk = ContentWalk(folder, dump)
    entries = dict(walk.list_entries())
    sizes = {name: walk.measure(name, status) for name, status in entries.items() if stat.S_ISREG(status.st_mode)}
    refused_paths = _read_refused_paths()
    review = Review(folder, entries, walk.rules, walk.links, refused_paths)
    host, path = _parse_address(findings.home)
    start = _format_refusal(folder)
    if walk.problems:
        raise ActionFailed(f"{start}:{format_problems(walk.problems)}")
    if exposed := [*review.list_problems(path)]:
        problems = format_problems(exposed, RULES_MAX)
        raise ActionFailed(f"{start}. Files that the old site protected could become public:{problems}\n{ADVICE}")
    edge = environment.edge
    hosts = {str(site.vip), *((edge.public_host, *edge.former_hosts) if edge else ())}
    if host and host not in hosts:
        findings.remarks.append(
            f"keep links to {findings.home} in posts; they work if {host} is edge.public_host or one of "
            "edge.former_hosts"
        )
    findings.remarks += [*walk.remarks, *review.list_remarks(), *list_files_beside(folder, dump)]
    if refused := sorted(name for name in sizes if refused_paths[0].search(f"/{name}")):
        names = ", ".join(refused[:NAMES_MAX]) + (
            f" and {len(refused) - NAMES_MAX} more" if refused[NAMES_MAX:] else ""
        )
        findings.remarks.append(f"copy dumps and logs, which visitors cannot download: {names}")
    if environment.ndb.default_storage_engine == "ndbcluster":
        findings.remarks.append(_describe_memory(environment, plan.memory_mib))
    inventory = Inventory(len(sizes), sum(sizes.values()), rows)
    lacks_package = plan.prefix == PLACEHOLDER and not read_package(dump)
    findings.remarks += list_missing_parts(folder, findings.options, is_all_in_one=lacks_package)
    findings.remarks.append(f"take {inventory}; then compare the new site with these counts")
    remarks = tuple(map(escape_line, findings.remarks))
    return SiteFolder(folder.resolve(), dump.resolve(), remarks, administrator=site.admin_user, inventory=inventory)


def _apply_package(folder: Path, dump: Path, plan: ImportPlan, findings: Findings) -> dict[str, tuple[int, int]]:
    """Add the options that a dump of All-in-One WP Migration lacks, and return the rows to expect.

    Raises ActionFailed without them: pages would be empty, and what a plugin protected would be public.
    """
    if plan.prefix != PLACEHOLDER:
        return plan.rows
    if package := read_package(dump):
        added, table = len(package.options.keys() - findings.options.keys()), f"{PREFIX}options"
        findings.options = findings.options | package.options
        findings.remarks.append("activate the theme and the plugins that package.json names")
        least, most = plan.rows[table]
        return plan.rows | {table: (least + added, most + added)}
    if lacks_activations(folder, findings.options):
        raise ActionFailed(
            f"{_format_refusal(dump)}: it does not name the active theme and plugins. "
            f"{ALL_IN_ONE}; unpack that file from the same archive, and put it beside the dump"
        )
    return plan.rows


def _find_dump(folder: Path) -> Path:
    try:
        names = sorted(file.name for file in folder.iterdir() if not is_from_finder(file.name))
    except OSError as error:
        raise ActionFailed(f"{folder} cannot be read: {error.strerror}") from error
    dumps = [name for name in names if name.lower().endswith(DUMP_ENDINGS)]
    dumps = dumps or [name for name in names if name.lower().endswith(ARCHIVE_ENDINGS)]
    if not dumps:
        _refuse_other_databases(folder, (*names, *SQLITE_FILES))
    if len(dumps) != 1 or not (os.path.isdir(folder / CONTENT) or os.path.islink(folder / CONTENT)):
        found = escape_line(", ".join(limit_list(sorted(names, key=lambda name: name not in dumps), NAMES_MAX)))
        advice = "" if dumps else f"; {EXPORT_ADVICE}"
        raise ActionFailed(
            f"{folder} needs the folder wp-content and one dump of the database, *.sql or packed as "
            f"{', '.join(f'*{ending}' for ending in ARCHIVE_ENDINGS)}; it has {found or 'nothing'}{advice}"
        )
    return folder / dumps[0]


def _refuse_other_databases(folder: Path, names: Iterable[str]) -> None:
    for file in (folder / name for name in names if os.path.isfile(folder / name)):
        try:
            refuse_other_database(file)
        except DumpFileError as error:
            raise ActionFailed(f"{_format_refusal(file)}:{format_problems([str(error)])}") from None


def _format_refusal(path: Path) -> str:
    return f"{escape_line(str(path))} cannot be imported, and nothing was changed"


def _read_refused_paths() -> list[re.Pattern[str]]:
    """What apache.conf refuses: first dumps and logs, then hidden files."""
    rule = r'^<LocationMatch "(.+)">\n +Require all denied$'
    return [*map(re.compile, re.findall(rule, read_files()["apache.conf"], re.MULTILINE))]


def _parse_address(url: str) -> tuple[str, str]:
    """The host, and the path without a slash at its end."""
    try:
        return urlsplit(url).hostname or "", urlsplit(url).path.rstrip("/")
    except ValueError:
        return "", ""


def _describe_memory(environment: Environment, copy_mib: int) -> str:
    ndb = environment.ndb
    node_mib = math.ceil(copy_mib * ndb.replicas / len(environment.with_role(Role.NDB_DATA)))
    line = f"use about {node_mib} MiB of memory on each data node, of {ndb.data_memory_mib} MiB"
    advised_mib = math.ceil(node_mib * MEMORY_RESERVE)
    return line if advised_mib <= ndb.data_memory_mib else f"{line}: first raise ndb.data_memory_mib to {advised_mib}"
