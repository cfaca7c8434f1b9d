"""Checks an owner's locustfile before a run. A process of its own imports it, because Locust patches Python."""

import json
import logging
import re
import subprocess
import sys
from pathlib import Path

from common.text import escape_line
from load.plan import LoadNotStarted
from load.results.record import Locustfile

LOG = logging.getLogger(__name__)
IMPORT_TIMEOUT_S = 60
# Only Locust's own: what the file prints may have secrets.
LOCUST_WARNING = re.compile(r"/locust/[\w/]+\.py:\d+: \w*Warning: (.+)")


def inspect_locustfile(file: Path) -> Locustfile:
    """The checksums and user classes of a locustfile. Sends no request; raises LoadNotStarted."""
    try:
        file.read_bytes()
    except OSError as error:
        raise LoadNotStarted(f"{file} cannot be read: {error.strerror}") from error
    command = [sys.executable, "-m", "load.workers.locustfile_import", str(file)]
    try:
        process = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=IMPORT_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise LoadNotStarted(f"{file}: its import did not end within {IMPORT_TIMEOUT_S} s") from error
    if not process.stdout:
        raise LoadNotStarted(f"{file}: Python exited with code {process.returncode} during its import")
    answer = json.loads(process.stdout)
    warnings = list(dict.fromkeys(LOCUST_WARNING.findall(process.stderr.decode(errors="replace"))))
    if isinstance(answer, str):
        raise LoadNotStarted(escape_line(answer + _advise(answer, warnings)))
    for warning in warnings:
        LOG.warning("%s: Locust warns: %s", file, escape_line(warning))
    return Locustfile.model_validate(answer)


def _advise(error: str, warnings: list[str]) -> str:
    """What to add to the error of an import."""
    if ": ModuleNotFoundError: " in error:
        return f"; put the module beside the locustfile, or install it for haproof's Python, {sys.executable}"
    if re.search(r": (SyntaxError|ValueError): .*(null bytes|'utf-8' codec)", error):
        return "; save the locustfile and its modules as UTF-8"
    return f". Locust warns: {warnings[0]}" if warnings else ""
