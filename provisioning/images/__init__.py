"""Keeps the container images of nodes whole through power cuts."""
