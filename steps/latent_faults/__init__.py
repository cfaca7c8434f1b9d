"""Faults that wait: what would not come back, what changes the site undeclared, and what runs out."""
