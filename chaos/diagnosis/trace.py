"""Released names that have moved to `diagnosis.trace`."""

from diagnosis.trace import *  # noqa: F403
