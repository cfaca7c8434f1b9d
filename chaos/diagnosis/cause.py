"""Released names that have moved to `diagnosis.cause`."""

from diagnosis.cause import *  # noqa: F403
