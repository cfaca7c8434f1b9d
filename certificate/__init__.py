"""What a run proves: verdicts of scenarios and promises, the evidence beside them, signed, kept and compared."""

from pathlib import Path

EXAMPLE = Path(__file__).with_name("example.html")
