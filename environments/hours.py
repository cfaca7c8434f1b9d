"""Hours of the week, such as `sat,sun 23:00-04:00`. Hours that pass midnight belong to the day on which they start."""

from dataclasses import dataclass
from datetime import datetime, time, timedelta

DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
TIME = r"([01]\d|2[0-3]):[0-5]\d"
_DAY = f"({'|'.join(DAYS)})"
PATTERN = rf"^({_DAY}(\.\.{_DAY})?(,{_DAY}(\.\.{_DAY})?)* )?{TIME}-{TIME}$"


@dataclass(frozen=True)
class Hours:
    """From `start` to `end` on each of `days`; Monday is 0."""

    days: frozenset[int]
    start: time
    end: time

    @classmethod
    def parse(cls, text: str) -> "Hours":
        """From a text that matches PATTERN."""
        names, _, times = text.rpartition(" ")
        days: set[int] = set()
        for part in (names or "mon..sun").split(","):
            first, last = DAYS.index(part[:3]), DAYS.index(part[-3:])
            days |= {(first + step) % 7 for step in range((last - first) % 7 + 1)}
        start, end = map(time.fromisoformat, times.split("-"))
        return cls(frozenset(days), start, end)

    def includes(self, moment: time) -> bool:
        """Whether the time of day is within the hours, on one of their days."""
        return self.start <= moment < self.end if self.start < self.end else not self.end <= moment < self.start

    def compute_time_left(self, now: datetime) -> timedelta:
        """How long the hours last from `now`, by its own clock; nothing outside of them."""
        moment = now.time()
        started = now.date() - timedelta(days=moment < self.start)
        if not self.includes(moment) or started.weekday() not in self.days:
            return timedelta()
        return datetime.combine(now.date() + timedelta(days=self.end <= moment), self.end, now.tzinfo) - now
