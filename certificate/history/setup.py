"""What a run has tested, for a comparison with other runs: the environment file, and the versions of the target."""

import hashlib
from collections.abc import Mapping
from pathlib import Path

from common.formats import Versioned
from common.redaction.filter import SecretFilter

FILE = "setup.json"  # in the folder of a drill that no certificate has
UNKNOWN = "unknown"  # the start of a version that could not be read


class Setup(Versioned):
    """The digest and the settings of the file, as in a certificate, and versions by component; empty if unknown.

    `files` has the digests of a drill's reports.
    """

    sha256: str = ""
    settings: Mapping[str, str] = {}
    versions: Mapping[str, str] = {}
    files: Mapping[str, str] = {}

    @classmethod
    def of_file(cls, path: Path, redactor: SecretFilter) -> "Setup":
        """Without versions; raises EnvironmentInvalid, FileUnreadable and ValueError."""
        from certificate.history import settings  # noqa: PLC0415 - a comparison needs no model of environments

        digest = hashlib.sha256(redactor.content(settings.read_public_files(path))).hexdigest()
        return cls(sha256=digest, settings=redactor.data(settings.read_public_settings(path)))
