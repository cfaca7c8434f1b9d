"""Checks everything outside the target that a build needs, before it creates a machine."""
