"""The rates of a drill's probes in its record, and the resolution that follows from them."""

from chaos.record.history import RATES, History, ProbeResult, RateChange, StateChange


def measure_resolution_s(history: History) -> dict[str, float]:
    """The longest planned time between two requests, by service."""
    longest_s = dict(history.header.intervals_s)
    for probe in history.select(ProbeResult):
        if probe.interval_s > longest_s.get(probe.service, probe.interval_s):
            longest_s[probe.service] = probe.interval_s
    return longest_s


def describe_rates(history: History) -> str:
    """Why the drill began with its rates, and how they changed; empty if they were those of the file."""
    reason = next((change.state for change in history.select(StateChange) if change.subject == RATES), "")
    if not (rates := [change.per_second for change in history.select(RateChange)]):
        return reason
    if len(rates) == 1:
        return f"{reason}; the load then changed the rate to {rates[0]:g}"
    return f"{reason}; the load then changed the rate {len(rates)} times, between {min(rates):g} and {max(rates):g}"
