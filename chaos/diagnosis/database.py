"""Released names that have moved to `diagnosis.database`."""

from diagnosis.database import *  # noqa: F403
