"""Reads access logs: their files, their lines, and which requests are those of a site's visitors."""
