"""Released names that have moved to `diagnosis.glance`."""

from diagnosis.glance import *  # noqa: F403
