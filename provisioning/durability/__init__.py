"""The wait for NDB's checkpoints, by which no confirmed write is lost in a power cut (docs/durability.md)."""
