"""Released names that have moved to `diagnosis`."""
