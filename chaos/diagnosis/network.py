"""Released names that have moved to `diagnosis.network`."""

from diagnosis.network import *  # noqa: F403
