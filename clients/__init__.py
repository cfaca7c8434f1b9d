"""Clients of everything that a target consists of."""
