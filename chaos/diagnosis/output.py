"""Released names that have moved to `diagnosis.output`."""

from diagnosis.output import *  # noqa: F403
