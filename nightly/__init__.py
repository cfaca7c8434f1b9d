"""Tests a target every night, and tells its owner what has changed."""

from pathlib import Path

RULES = Path(__file__).with_name("alerts.yml")
