"""What steps find besides a verdict: measurements of what can run out, and warnings."""

from dataclasses import dataclass, field

from certificate.record import Notice, Usage


@dataclass
class Outlook:
    """Collects them during a run, for its certificate. They change no verdict and no exit code."""

    usage: list[Usage] = field(default_factory=list)
    warnings: list[Notice] = field(default_factory=list)

    def warn(self, subject: str, text: str) -> None:
        """Add a warning; see `Notice`."""
        self.warnings.append(Notice(subject=subject, text=text))
