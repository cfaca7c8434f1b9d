"""Tests a target every night, and tells its owner what has changed."""
