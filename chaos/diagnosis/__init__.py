"""Follows the requests of visitors and editors through the layers of a target, to the first one that fails."""
