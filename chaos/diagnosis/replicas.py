"""Released names that have moved to `diagnosis.replicas`."""

from diagnosis.replicas import *  # noqa: F403
