"""Released names that have moved to `diagnosis.checks`."""

from diagnosis.checks import *  # noqa: F403
