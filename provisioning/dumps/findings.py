"""What the owner learns about a dump."""

from dataclasses import dataclass, field


@dataclass
class Findings:
    """What a dump contains: `problems` keep it from being imported, `remarks` do not."""

    problems: list[str] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    tables: list[str] = field(default_factory=list)
    home: str = ""
    has_administrator: bool = False
    complete: bool = False
