"""Health checks: the state of each part of a built target or of an existing site."""
