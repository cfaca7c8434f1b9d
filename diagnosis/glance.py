"""The first line of `status`: what a visitor gets, before the clients of the other checks are loaded."""

import sys
import time
from collections.abc import Callable
from concurrent.futures import wait
from contextlib import suppress
from functools import partial
from http.client import HTTPException

from clients.public import PublicHost
from common import background
from common.provider_interface import ProviderError, import_provider
from common.text import fill
from environments.load import EnvironmentInvalid, find_environment, is_existing_site, load_environment
from environments.model import Environment
from health.front_page import VISIT_TIMEOUT_S, check_public_host, check_site
from health.page_cache import connect_to_wordpress, get_from_wordpress
from health.part_state import PartState

WAIT_S = 3.0


def say(line: str) -> None:
    """Print progress. Standard output has only the answer."""
    printable = "".join(letter if letter.isprintable() else " " for letter in line)
    sys.stderr.write(f"{fill(printable, hanging='  ')}\n")


def glance_at(env: str) -> None:
    """Say what visitors of a target that haproof has built get. The checks that follow report a wrong file."""
    with suppress(EnvironmentInvalid, ProviderError):
        if is_existing_site(env):
            return
        environment = load_environment(find_environment(env))
        if environment.hypervisor.provider:
            import_provider(environment.hypervisor.provider).enter_running(**environment.hypervisor.provider_options)
        who = "Visitors who need WordPress" if environment.page_cache else "Visitors"
        say(describe_visit(partial(_visit, environment), who))


def describe_visit(visit: Callable[[], PartState], who: str = "Visitors") -> str:
    """What `visit` returns within WAIT_S, as a sentence."""
    began_s, result = time.monotonic(), background.start(visit)
    if not wait([result], WAIT_S).done:
        return f"{who} have no front page after {WAIT_S:g} s. Checking every part."
    try:
        state = result.result()
    except (OSError, HTTPException, ValueError) as error:
        return f"This computer gets no front page ({type(error).__name__}). Looking for the cause."
    if not state.is_healthy:
        return f"{who} get no front page ({state}). Looking for the cause."
    return f"{who} get the front page in {time.monotonic() - began_s:.1f} s. Checking every part."


def _visit(environment: Environment) -> PartState:
    if not environment.edge:
        return check_site(connect_to_wordpress(environment))
    public = PublicHost.of(environment.edge)
    return check_public_host(public.name, partial(get_from_wordpress, environment, public, timeout_s=VISIT_TIMEOUT_S))
