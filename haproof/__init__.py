"""The command `haproof`. In a wheel, the other top-level folders are below `haproof/tree/`."""
