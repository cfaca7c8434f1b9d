"""Tests a target every night, and tells its owner what has changed."""

from pathlib import Path

from common.errors import CommandError

RULES = Path(__file__).with_name("alerts.yml")
OUT = Path("out/nights")
JUNIT, SUMMARY = "junit.xml", "summary.md"  # of the latest night, for a CI system


class NightError(CommandError):
    """A command cannot do its work; the message says why, and what to do."""
