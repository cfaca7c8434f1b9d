"""Released names that have moved to `diagnosis.application`."""

from diagnosis.application import *  # noqa: F403
