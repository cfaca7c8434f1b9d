"""The recorded certificate that comes with the package."""

import re
from pathlib import Path
from urllib.parse import unquote

from typer.testing import CliRunner

from haproof.commands.certificate import app
from tests.support.readme import LABEL


def test_example_is_labelled_as_a_recording_and_needs_no_other_file():
    result = CliRunner().invoke(app, ["example"])
    page = Path(unquote(result.stdout.splitlines()[-1].removeprefix("file://"))).read_text()
    assert (result.exit_code, LABEL in page, "everything-off" in page) == (0, True, True)
    assert re.findall(r'(?:href|src)="(?!#|data:)[^"]*"', page) == []
    assert ".venv" not in page
