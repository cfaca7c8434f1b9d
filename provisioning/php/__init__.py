"""The files that configure Apache, PHP and WordPress in the site's replicas, and the settings that they read."""

import base64
import gzip
import json
import shlex
from pathlib import Path
from typing import Any

from common.page_cache import BYPASS_COOKIE_NAME
from environments.model import Environment
from environments.roles import Role
from provisioning.page_cache.names import IGNORED_COOKIES

SOURCES = Path(__file__).parent
FOLDER = "/etc/haproof"  # in the replicas
MAIL_FOLDER = "/etc/haproof-mail"  # has the secrets that mail.php reads
SUFFIXES = (".php", ".conf", ".ini", ".sh")
# What `edge.public_forms` opens: the scripts that forms are sent to, and static files that public pages load.
OPEN_PATHS = ("wp-admin/admin-ajax.php", "wp-admin/admin-post.php", "wp-admin/css", "wp-admin/images", "wp-admin/js")
# Apache's default of 150 processes takes more than 4 GiB when pages pile up, as while the file server restarts.
# The kernel then kills the whole container, and the next replica gets its visitors. With a process per 100 MiB of a
# worker, two replicas have room there, as they need while another worker is down.
PROCESSES_MAX, MIB_PER_PROCESS = 150, 100
# A lost data node stops checkpoints for five heartbeats and the arbitration, of 7.5 s. Writers wait 10 s longer.
WAIT_LIMIT_MIN_S, WAIT_AFTER_HEARTBEATS_S = 30, 17.5


def read_files() -> dict[str, str]:
    """The texts of all files by name. FOLDER has no subfolders: raises ValueError if two files have one name."""
    paths = sorted(path for path in SOURCES.rglob("*") if path.suffix in SUFFIXES)
    files = {path.name: path.read_text(encoding="utf-8") for path in paths}
    if len(files) != len(paths):
        raise ValueError(f"two files in {SOURCES} have the same name")
    return files


def create_copy_script(folder: str = FOLDER) -> str:
    """The shell script that writes all files to a folder of a machine. They are packed, to fit in one argument."""
    lines = [f"mkdir -p {shlex.quote(folder)}"]
    for name, text in read_files().items():
        packed = base64.b64encode(gzip.compress(text.encode(), mtime=0)).decode()
        lines.append(f"echo {packed} | base64 -d | gunzip > {shlex.quote(f'{folder}/{name}')}")
    return "\n".join(lines)


def read_code(path: Path) -> str:
    """A PHP file as the argument of `php -r`, which also works in replicas that do not have the file."""
    return path.read_text(encoding="utf-8").removeprefix("<?php")


def count_processes(environment: Environment) -> int:
    """How many requests a replica serves at once."""
    memory_mib = min(machine.memory_mib for machine in environment.with_role(Role.WORKER))
    return min(memory_mib // MIB_PER_PROCESS, PROCESSES_MAX)


def create_settings(environment: Environment) -> dict[str, Any]:
    """What `setting()` of hooks.php returns. It has no secrets. The first of `hosts` is the public host."""
    site, edge, mail = environment.wordpress, environment.edge, environment.mail
    heartbeat_s = environment.ndb.heartbeat_interval_ms / 1000
    return {
        "vip": str(site.vip),
        "hosts": [edge.public_host, *edge.former_hosts] if edge else [],
        "open_paths": OPEN_PATHS,  # also while Access protects them: an owner may open them at Cloudflare
        "ignored_cookies": [*IGNORED_COOKIES, BYPASS_COOKIE_NAME],
        "has_one_sql_node": len(environment.with_role(Role.NDB_SQL)) == 1,
        "internet_access": site.internet_access,
        "processes": count_processes(environment),
        "wait_limit_s": max(WAIT_LIMIT_MIN_S, 5 * heartbeat_s + WAIT_AFTER_HEARTBEATS_S),
        "tables_without_wait": environment.ndb.tables_without_wait,
        "mail": mail.model_dump(include={"host", "port", "security", "user", "sender"}) if mail else None,
    }


def extra_configuration(environment: Environment, folder: str = FOLDER) -> str:
    """PHP code for wp-config.php: defines the settings, and runs `site.php` of `folder`."""
    # In the value of a variable, Kubernetes would replace `$(NAME)` and `$$`.
    settings = json.dumps(create_settings(environment)).replace("$", r"\u0024")
    return f"define('HAPROOF_SETTINGS', {_quote(settings)}); require_once {_quote(f'{folder}/site.php')};"


def _quote(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"
