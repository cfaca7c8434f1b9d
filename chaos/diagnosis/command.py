"""Released names that have moved to `diagnosis.command`."""

from diagnosis.command import *  # noqa: F403
