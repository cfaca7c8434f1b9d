"""The command `status`, for both kinds of sites. It does not load what only drills need."""

import logging
import sys
from functools import partial
from typing import NoReturn

import typer
from rich.console import Console

from common.exits import exit_at_once
from common.provider_interface import ProviderDown, ProviderError
from diagnosis.cause import Conclusion, SiteState
from diagnosis.checks import ANSWER_S, CHECKS_MIN_S, diagnose, get_process_age_s
from diagnosis.glance import describe_visit, say
from diagnosis.output import format_json, parts, show
from environments.load import EnvironmentInvalid, is_existing_site
from existing.cluster.session import SiteSession, open_site
from health.built import UNREACHABLE_ERRORS
from provisioning.session import Session, open_session

DISCOVERY_TIMEOUT_S = 10.0  # of each request


def print_status(env: str, *, as_json: bool) -> NoReturn:
    """Print the answer, and end the process with its exit code."""
    logging.getLogger().addHandler(logging.NullHandler())  # libraries report each retry to the terminal otherwise
    try:
        if is_existing_site(env):
            print_answer = partial(_print_site, _open_site(env))
        else:
            print_answer = partial(_print_target, open_session(env, start=False))
    except ProviderDown as error:
        down = Conclusion(SiteState.DOWN, f"The site is down: {error.what}.", (error.command,))
        sys.stdout.write(format_json(down, {}) if as_json else f"{down.sentence}\n\n    {error.command}\n")
        raise typer.Exit(SiteState.DOWN.value) from error
    except (EnvironmentInvalid, ProviderError, *UNREACHABLE_ERRORS) as error:
        sys.stderr.write(f"{error}\n")
        sys.stdout.write(format_json(Conclusion(SiteState.UNKNOWN, str(error)), {}) if as_json else "")
        raise typer.Exit(SiteState.UNKNOWN.value) from error
    answer = print_answer(env, as_json=as_json)
    exit_at_once(answer.site.value)  # Python's own clean-up takes a busy computer seconds, and checks may still hang


def _get_time_left_s() -> float:
    return max(ANSWER_S - get_process_age_s(), CHECKS_MIN_S)


def _open_site(env: str) -> SiteSession:
    """The site as it is, or as it was if its cluster or its hypervisor does not respond."""
    try:
        return open_site(env, start=False, timeout_s=2)
    except EnvironmentInvalid:
        return open_site(env, start=False, recall=True, timeout_s=DISCOVERY_TIMEOUT_S)


def _print_site(session: SiteSession, env: str, *, as_json: bool) -> Conclusion:
    from diagnosis import existing_site  # noqa: PLC0415
    from health import existing as state  # noqa: PLC0415 - it loads pytest and the drills

    if not as_json:
        say(f"Cluster: {session.facts.origin}")
        say(describe_visit(state.SiteState(session).front_page))
    answer, states = existing_site.diagnose_site(session, env, _get_time_left_s())
    sys.stdout.write((format_json if as_json else existing_site.format_status)(answer, states))
    return answer


def _print_target(session: Session, env: str, *, as_json: bool) -> Conclusion:
    answer, checked = diagnose(session, env, _get_time_left_s(), None if as_json else say)
    if as_json:
        sys.stdout.write(format_json(answer, parts(session.environment, checked)))
    else:
        say("")
        show(session.environment, answer, checked, Console())
    return answer
