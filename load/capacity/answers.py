"""The questions of a planner, and what the results of a capacity search say to each."""

import math
from dataclasses import dataclass

from environments.roles import ROLES, Role
from load.capacity.demand import Demand, find_saturating_trial, fit_demand
from load.capacity.result import LOST_ROLES, CapacityResult, CapacitySearch
from load.capacity.search import DECISIVE, MARGIN, format_rate
from load.results.machine_load import describe_bottleneck
from load.results.objective import HOUR_S

PEAK, LIMIT, CAUSE, REMEDY = (
    "Does my peak fit?",
    "How many visitors an hour is the limit?",
    "What limits it?",
    "What should I add?",
)
ORDERS = "How many orders an hour is the limit?"
ORDER_CAVEAT = (
    "Guests order one free item, and its e-mails are written but not sent. "
    "The time of a payment provider and of a mail server is not measured."
)
PEAK_KEY = "Set load.peak_rate in the environment file, or give --access-log FILE."
NO_RESULT = "Unknown: no rate was held."


@dataclass(frozen=True)
class Answer:
    """`text` answers the question in short, `details` say why, and `change` names the keys to change."""

    question: str
    text: str
    details: tuple[str, ...] = ()
    change: str = ""
    is_bad: bool = False


@dataclass(frozen=True)
class Loss:
    """The capacity without one machine of a role: measured, predicted, both or neither."""

    role: str
    measured: CapacitySearch | None
    predicted: float | None

    @property
    def rate(self) -> float | None:
        """The measured capacity, or else the predicted one."""
        return self.measured.capacity.highest_passing_rate if self.measured else self.predicted

    @property
    def name(self) -> str:
        """Such as “without one worker”."""
        return f"without one {name_role(self.role)}"

    def describe(self) -> str:
        """Its figures in a sentence."""
        measured = self.measured and f"{_format_capacity(self.measured)} a second measured"
        predicted = self.predicted is not None and f"{format_rate(self.predicted)} a second predicted from CPU time"
        return f"Capacity {self.name}: {'; '.join(text for text in (measured, predicted) if text) or 'unknown'}."


def name_role(role: str) -> str:
    """As pages call one of its machines."""
    return ROLES[role].label if role in ROLES else "other machine"


def list_losses(result: CapacityResult) -> list[Loss]:
    """The loss of a worker, each measured loss, and the predicted one that hurts most; the lowest capacity first."""
    demand = result.healthy and fit_demand(result.healthy)
    predicted = demand.predict_losses() if demand else {}
    measured = {
        LOST_ROLES[one.condition]: one
        for one in result.searched
        if one.is_usual_traffic and one.has_result and one.condition in LOST_ROLES
    }
    worst = sorted(predicted.keys() - measured.keys(), key=lambda role: (predicted[role], role))[:1]
    hurting = [role for role in worst if demand and predicted[role] < 0.99 * demand.rate]
    roles = dict.fromkeys([str(Role.WORKER), *measured, *hurting])
    losses = [Loss(role, measured.get(role), predicted.get(role)) for role in roles]
    return sorted(losses, key=lambda loss: math.inf if loss.rate is None else loss.rate)


def answer_questions(result: CapacityResult) -> list[Answer]:
    """Those that the visits of the search can answer, in the order of the page."""
    healthy, share = result.healthy, result.header.order_share
    is_asked = {PEAK: share < 1 or result.peak_rate is not None, LIMIT: share < 1, ORDERS: share > 0}
    questions = [one for one in (PEAK, LIMIT, ORDERS, CAUSE, REMEDY) if is_asked.get(one, True)]
    if healthy is None or not healthy.has_result:
        return [Answer(question, NO_RESULT) for question in questions]
    demand = fit_demand(healthy)
    answers = [
        _answer_peak(result, healthy),
        _answer_limit(result, healthy),
        _answer_orders(result, healthy),
        _answer_cause(result, healthy, demand),
        _answer_remedy(result, healthy, demand),
    ]
    return [answer for answer in answers if answer.question in questions]


def _format_capacity(search: CapacitySearch) -> str:
    return f"{'at least ' if search.is_lower_bound else ''}{format_rate(search.capacity.highest_passing_rate)}"


def format_hourly(rate: float) -> str:
    """Rounded down to three digits; a search knows no more."""
    hourly = int(round(rate * HOUR_S, 6))
    return f"{hourly - hourly % 10 ** max(0, len(str(hourly)) - 3):,}"


def _answer_peak(result: CapacityResult, healthy: CapacitySearch) -> Answer:
    losses = list_losses(result)
    details = (f"Capacity with all machines: {_format_capacity(healthy)} a second.", *map(Loss.describe, losses))
    measure = "" if result.is_existing_site or all(one.measured for one in losses) else " --degraded measures losses."
    if (peak := result.peak_rate) is None:
        return Answer(PEAK, "Unknown: no peak is given.", details, PEAK_KEY + measure)
    details = (
        f"The peak is {peak:{'.1f' if peak >= 1 else '.2g'}} visitors a second, from {result.peak_source}.",
        *details,
    )
    change = f"load.peak_rate or --access-log sets the peak.{measure}"
    if peak > healthy.capacity.highest_passing_rate:
        if healthy.is_lower_bound:
            return Answer(PEAK, "Unknown: the search has not reached it.", details, change)
        return Answer(PEAK, "No, not even with all machines.", details, change, is_bad=True)
    short = [one for one in losses if one.rate is not None and one.rate < peak]
    if failing := [one for one in short if not (one.measured and one.measured.is_lower_bound)]:
        how = "" if failing[0].measured else ", as predicted"
        return Answer(PEAK, f"Only with all machines: not {failing[0].name}{how}.", details, change, is_bad=True)
    if unknown := short or [one for one in losses if one.rate is None]:
        return Answer(PEAK, f"With all machines, yes. It is unknown {unknown[0].name}.", details, change)
    how = "" if losses[0].measured else ", as predicted"
    return Answer(PEAK, f"Yes, also {losses[0].name}{how}.", details, change)


def _answer_limit(result: CapacityResult, healthy: CapacitySearch) -> Answer:
    header, rate = result.header, healthy.capacity.highest_passing_rate
    visits = "; load.weights and load.think_s set the visits" if header.weights else ""
    change = f"load.objective sets the objective{visits}."
    if not rate:
        text = f"None: the site misses the objective at any rate ({healthy.capacity.limit})."
        return Answer(LIMIT, text, change=change, is_bad=True)
    if held := healthy.held:
        how = f"The site held {format_rate(held.rate)} a second for {held.duration_s:g} s.{_describe_hold(healthy)}"
    else:
        how = f"An earlier version found {rate:.1f} a second in short trials, which overstate. Measure again."
    total = sum(header.weights.values())
    mix = ", ".join(f"{weight / total:.0%} {visit}" for visit, weight in header.weights.items() if weight)
    details = [how, *([f"Visits: {mix}."] if mix else [])]
    if header.access_log:
        details.append("A visitor is one page of the access log, with its share of the assets.")
    text = f"{'At least ' if healthy.is_lower_bound else ''}{format_hourly(rate)} visitors an hour."
    return Answer(LIMIT, text, (*details, *_describe_objective(result)), change)


def _describe_hold(search: CapacitySearch) -> str:
    is_close = search.held is not None and search.capacity.highest_passing_rate < search.held.rate
    margin = f" That was close to the objective's limit, so the capacity is {MARGIN:.0%} less." * is_close
    return f"{margin} --hold tests a longer peak."


def _describe_objective(result: CapacityResult) -> tuple[str, ...]:
    if not (objective := result.header.objective):
        return ()
    p95_ms, failed_max = objective["p95_ms"], objective.get("failed_max", 0)
    return (f"Objective: a p95 of {p95_ms:g} ms, and at most {100 * failed_max:g}% failed.",)


def _answer_orders(result: CapacityResult, healthy: CapacitySearch) -> Answer:
    share, change = result.header.order_share, "load.objective sets the objective, for each request of an order."
    if not (held := healthy.held):
        lowest = min((one.rate for one in healthy.trials if one.phase in DECISIVE), default=0.0)
        text = f"None: even {format_hourly(share * lowest)} orders an hour miss the objective."
        details = (f"At that rate, {healthy.capacity.limit}.", *_describe_objective(result))
        return Answer(ORDERS, text, details, change, is_bad=True)
    if (rate := healthy.order_rate) is None:
        text = "Unknown: no order was confirmed while the rate was held."
        return Answer(ORDERS, text, change="Raise the weight of order in load.weights, or use --orders.")
    how = f"Orders that the shop confirmed in {held.duration_s:g} s: {held.orders}.{_describe_hold(healthy)}"
    if share < 1:
        details = (how, "The other visits ran at the same time. --orders measures orders alone.")
    else:
        details = (
            how,
            *(_describe_lost_orders(one, healthy) for one in list_losses(result)),
            *_describe_objective(result),
        )
    text = f"{'At least ' if healthy.is_lower_bound else ''}{format_hourly(rate)} confirmed orders an hour."
    return Answer(ORDERS, text, (*details, ORDER_CAVEAT), change)


def _convert_to_orders(rate: float, healthy: CapacitySearch) -> float:
    """The confirmed orders per second of a predicted capacity."""
    return rate * (healthy.order_rate or 0.0) / healthy.capacity.highest_passing_rate


def _describe_lost_orders(loss: Loss, healthy: CapacitySearch) -> str:
    figures = []
    if search := loss.measured:
        figures.append(f"{'at least ' * search.is_lower_bound}{format_hourly(search.order_rate or 0.0)} measured")
    if loss.predicted is not None:
        figures.append(f"{format_hourly(_convert_to_orders(loss.predicted, healthy))} predicted from CPU time")
    return f"Orders an hour {loss.name}: {'; '.join(figures) or 'unknown'}."


def _answer_cause(result: CapacityResult, healthy: CapacitySearch, demand: Demand | None) -> Answer:
    if healthy.is_lower_bound:
        change = "Use more --workers." if healthy.undelivered_rate else "load.rate_max ends the search."
        return Answer(CAUSE, "Unknown: the search has not reached the site's limit.", change=change)
    capacity = healthy.capacity
    use_at_miss = f"At that rate, {describe_bottleneck(healthy.machines)}."
    if (trial := find_saturating_trial(healthy)) and trial.rate > capacity.lowest_failing_rate:
        use_at_miss = f"At {format_rate(trial.rate)} a second, {describe_bottleneck(trial.machines)}."
    details = (f"At {format_rate(capacity.lowest_failing_rate)} a second, {capacity.limit}.", use_at_miss)
    if demand is None:
        return Answer(CAUSE, "Unknown: no CPU use was measured at a rate that was held.", details)
    first = demand.roles[0]
    use = f"{first.machines[0].name} is {demand.use_max:.0%} busy at the capacity"
    if not demand.is_cpu_bound:
        change = "Look at the slowest request in the trial's report, and at cores that the machines share."
        return Answer(CAUSE, f"Not the CPU of a sampled machine: the busiest, {use}.", details, change)
    text = f"The CPU of the {name_role(first.role)}{'s' if first.active > 1 else ''}: {use}."
    change = "" if result.is_existing_site else "cores in [[machines]] sets a machine's CPU."
    return Answer(CAUSE, text, (f"A visit takes {first.cpu_ms:.0f} ms of CPU time there.", *details), change)


def _answer_remedy(result: CapacityResult, healthy: CapacitySearch, demand: Demand | None) -> Answer:
    if demand is None or not demand.is_cpu_bound:
        return Answer(REMEDY, "Unknown: nothing shows that more machines or cores would help.")
    if not demand.knows_idle_use:
        change = "Use a lower --start, or a --duration of 90 s."
        return Answer(REMEDY, "Unknown: CPU use was sampled at too few rates to predict a gain.", change=change)
    first = demand.roles[0]
    rate, next_role = demand.predict(first.grow())
    if first.role != Role.WORKER:
        what = f"Twice the cores for each {name_role(first.role)}"
        cores = ", ".join(f"{math.ceil(2 * one.cores)} for {one.name}" for one in first.machines)
        change = f"Set cores in [[machines]]: {cores}."
    elif first.active < len(first.machines):
        what, change = "One more replica, on the idle worker", "Raise wordpress.replicas by 1."
    else:
        what = f"One more worker with {'a replica' if first.replicas_each == 1 else f'{first.replicas_each} replicas'}"
        change = f'Add [[machines]] with role = "worker", and raise wordpress.replicas by {first.replicas_each}.'
    if not math.isfinite(rate):
        return Answer(REMEDY, "Unknown: CPU use did not rise with the rate.")
    limit = f"{'still ' if next_role == first.role else ''}the CPU of the {name_role(next_role)}"
    details = (
        f"The limit is then {limit}.",
        "This is predicted from CPU time. It needs free cores on the hosts, and sees no other limit: measure again.",
    )
    hourly = f"{format_hourly(rate)} visitors"
    if result.header.order_share == 1:
        hourly = f"{format_hourly(_convert_to_orders(rate, healthy))} orders"
    text = f"{what}: up to {hourly} an hour, {rate / demand.rate - 1:.0%} more."
    return Answer(REMEDY, text, details, "" if result.is_existing_site else change)
