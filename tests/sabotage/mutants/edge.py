"""`lab.edge` with one check disabled: `python -m tests.sabotage.mutants.edge CHECK serve …`."""

import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from unittest.mock import patch

import jwt

from lab.edge import __main__ as edge_program
from lab.edge import public
from lab.edge.access import Logins, Signer, admits_email
from lab.edge.store import Resource


def accept_any_pin() -> None:
    """After a PIN was requested, accept any PIN any number of times."""

    def verify_pin(logins: Logins, state: str, pin: str) -> str | None:
        attempt = logins.started.get(state)
        if attempt is not None:
            logins.verified[f"{state}{pin}"] = attempt
        return f"{state}{pin}" if attempt else None

    patch.object(Logins, "verify_pin", verify_pin).start()


def accept_expired_pin() -> None:
    """Ignore requests to make PINs older, which the scenario sends instead of waiting."""
    patch.object(Logins, "age", lambda *_: None).start()


def accept_unsigned_session() -> None:
    """Accept sessions without checking their signature."""

    def read_email(_: Signer, token: str, app: Resource) -> str | None:
        try:
            return str(jwt.decode(token, options={"verify_signature": False}).get("email", "editor@example.org"))
        except jwt.InvalidTokenError:
            return None

    patch.object(Signer, "read_email", read_email).start()


def accept_any_secret() -> None:
    """Accept a service token's id with any secret."""

    def find_service_token(tokens: Sequence[Resource], client_id: str, _: str) -> Resource | None:
        return next((token for token in tokens if token["client_id"] == client_id), None)

    patch.object(public, "find_service_token", find_service_token).start()


def reveal_unauthorised_address() -> None:
    """Return another page if the address is not authorised."""
    original = public.Edge._ask_for_pin

    def ask_for_pin(edge: public.Edge, state: str) -> Any:
        admitted = admits_email(edge._store.all("apps")[0], edge._policies(), edge._logins.started[state].email)
        return original(edge, state) if admitted else public.page("Enter the code", "<p>You may not enter.</p>")

    patch.object(public.Edge, "_ask_for_pin", ask_for_pin).start()


DEFECTS: Mapping[str, Callable[[], None]] = {
    "any-pin": accept_any_pin,
    "old-pin": accept_expired_pin,
    "any-session": accept_unsigned_session,
    "any-secret": accept_any_secret,
    "telling": reveal_unauthorised_address,
}

if __name__ == "__main__":
    DEFECTS[sys.argv.pop(1)]()
    edge_program.main()
