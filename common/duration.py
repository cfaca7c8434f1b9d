"""Parses durations in Go's format."""

import re

import durationpy

NOT_ACCEPTED = re.compile(r"[-+dwy]|mm|^0$")  # signs, days and longer units, and no unit


def parse_duration_s(text: str) -> float:
    """The seconds in a duration such as `1m30s`; raises ValueError."""
    if NOT_ACCEPTED.search(text):
        raise ValueError(f"Invalid duration {text}")
    return float(durationpy.from_str(text).total_seconds())
