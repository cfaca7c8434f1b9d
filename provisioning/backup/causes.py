"""Finds out from restic's messages why a repository cannot be used.

Debian's restic has one exit code for all failures, and asks “Is there a repository at the following location?” whenever
it cannot read the repository's first file.
"""

import re
from contextlib import suppress
from enum import Enum

from environments.model import Backup
from environments.secret import SecretMissing

HIDDEN = "(hidden)"
CAUSE_LENGTH_MAX = 400
# Addresses may contain a login, and words or numbers that look like a cause. Go quotes those that it cannot parse.
QUOTED, LOGIN_IN_ADDRESS = re.compile(r' ?"(?:[^"\\\n]|\\.)*"'), re.compile(r"(?<=://)\S*@")
ADDRESS = re.compile(r"\S*/\S*/\S*|\S+:\d+\b")
QUESTION = re.compile(r"Is there a repository at the following location\?\n?.*")
RETRY = re.compile(r"returned error, retrying after")


class Cause(Enum):
    """Why restic failed. The value is the message for the owner."""

    WRONG_PASSWORD = "the backups in {repository} have another password than backup.password"
    LOCKED = "{repository} is locked by another run of restic; try again later"
    LOGIN_REFUSED = "{repository} refuses the login; check backup.variables or backup.private_key"
    WRONG_HOST_KEY = "the server of {repository} has another key than backup.host_key"
    UNREACHABLE = "{repository} cannot be reached; check backup.repository, its server and the network"
    ABSENT = "there are no backups in {repository}"
    UNKNOWN = "the backups in {repository} cannot be read"


# The first match counts: S3 says of a wrong access key, too, that it “does not exist”.
PATTERNS = {
    Cause.WRONG_PASSWORD: r"wrong password or no key found",
    Cause.LOCKED: r"repository is already locked",
    Cause.WRONG_HOST_KEY: r"host key verification failed",
    Cause.LOGIN_REFUSED: (
        r"\b40[13]\b|unauthorized|forbidden|access ?denied|permission denied|access ?key ?id|signature"
        r"|authenticat|authorization|credentials"
    ),
    Cause.UNREACHABLE: (
        r"dial tcp|connection (refused|reset|closed)|no route to host|unreachable|no such host|could not resolve"
        r"|timeout|timed out|deadline exceeded|x509:|tls:|\b(429|50[234])\b|service unavailable|bad gateway"
        r"|unable to start the sftp session"
    ),
    Cause.ABSENT: (
        r"repository does not exist|bucket not found"
        r"|unable to open config file.*(does not exist|doesn't exist|no such file|not found|\b404\b)"
    ),
}


def list_messages(output: str) -> list[str]:
    """The lines that say why restic failed. Its retries count only if it has printed nothing else."""
    lines = [line.strip() for line in QUESTION.sub("", output).splitlines() if line.strip()]
    return [line for line in lines if not RETRY.search(line)] or lines[-1:]


def find_cause(output: str) -> Cause:
    """The cause in restic's standard error. It is ABSENT only if the server has said so."""
    text = ADDRESS.sub("", QUOTED.sub("", "\n".join(list_messages(output))))
    return next((cause for cause, pattern in PATTERNS.items() if re.search(pattern, text, re.I)), Cause.UNKNOWN)


def hide_secrets(output: str, backup: Backup | None = None) -> str:
    """The output of restic without logins in addresses, and without the secrets of `backup`."""
    references = [backup.password, *backup.variables.values()] if backup else []
    secrets = []
    for reference in references:
        with suppress(SecretMissing):
            secrets.append(reference.reveal())
    for secret in sorted(secrets, key=len, reverse=True):
        output = output.replace(secret, HIDDEN)
    return LOGIN_IN_ADDRESS.sub(f"{HIDDEN}@", QUOTED.sub("", output))


def explain_restic_error(backup: Backup | None, output: str) -> str:
    """What restic's error message means for the owner of the backups, and the message itself."""
    meaning = find_cause(output).value.format(repository=backup.repository if backup else "the repository")
    message = "; ".join(dict.fromkeys(list_messages(hide_secrets(output, backup)))) or "no message"
    return f"{meaning}\n  restic: {message[:CAUSE_LENGTH_MAX]}"


def limit_time(command: str, timeout_s: int) -> str:
    """A script that ends `command` with a message: Debian's restic waits without limit for a server's response."""
    message = f"timed out after {timeout_s} s without a response"
    return f"timeout --foreground {timeout_s} {command} || {{ [ $? != 124 ] || echo {message} >&2; exit 1; }}"
