"""Warns of what runs out, with the day on which it does at the present growth."""

import statistics
from collections.abc import Sequence
from datetime import datetime, timedelta

from certificate.record import Notice, Usage

HIGH = 0.85  # from this share on, there is a warning without any growth
WINDOW = timedelta(days=14)  # of the measurements that the growth is computed from
NOTICE = timedelta(days=30)
# Below HIGH, growth counts only if it was seen for so long: an import or an update is no trend.
SPAN_MIN, POINTS_MIN = timedelta(days=2), 3
HORIZON = timedelta(days=3650)
Point = tuple[datetime, float]


def forecast_end(usage: Usage, now: datetime, earlier: Sequence[Point]) -> datetime | None:
    """When the share reaches its limit, by least squares; None if it does not grow, or was measured only now."""
    points = [*earlier, (now, usage.share)]
    days = [(time - now) / timedelta(days=1) for time, _ in points]
    if len(set(days)) < 2:
        return None
    growth = statistics.linear_regression(days, [share for _, share in points]).slope
    left = max(usage.limit - usage.share, 0)
    return now + timedelta(days=left / growth) if growth * HORIZON.days > left else None


def warn_of_shortage(usage: Usage, now: datetime, earlier: Sequence[Point] = ()) -> Notice | None:
    """A warning if much is used, or if it runs out soon. `earlier` are its measurements, the oldest first."""
    recent = [point for point in earlier if now - point[0] <= WINDOW]
    end = forecast_end(usage, now, recent)
    is_trend = len(recent) + 1 >= POINTS_MIN and now - recent[0][0] >= SPAN_MIN
    if usage.share < HIGH and not (is_trend and end and end - now <= NOTICE):
        return None
    if usage.share >= usage.limit:
        outlook = "has run out"
    elif end:
        outlook = f"at the present growth it is full on {end:%Y-%m-%d}"
    else:
        outlook = f"it has not grown since {recent[0][0]:%Y-%m-%d}" if recent else "the next run shows its growth"
    return Notice(
        subject=usage.name, text=f"{usage.name} is {usage.share * 100:.0f} % full, and {outlook}; {usage.remedy}"
    )
