"""An environment file from which [backup] was deleted."""

import pytest

from environments import load


def pytest_configure(config: pytest.Config) -> None:
    """Leave that table out of the file's settings."""
    read = load.read_settings
    load.read_settings = lambda path: {key: value for key, value in read(path).items() if key != "backup"}
