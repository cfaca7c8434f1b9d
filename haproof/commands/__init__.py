"""Declares all commands. A command imports its code only when it runs, so that help comes at once."""
