"""Latent faults: services that would not restart, undeclared changes to the site, and resources that run out."""
