"""Clients of the components of a target."""
