"""Released names that have moved to `common.quotes`."""

from common.quotes import *  # noqa: F403
