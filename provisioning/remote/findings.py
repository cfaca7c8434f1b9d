"""What a check of a remote thing can find, and the request that tells a wrong address from one out of reach."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import requests

from common.errors import ActionFailed

TIMEOUT_S = (5, 20)  # to connect, and to read
ABSENT = (404, 410)


@dataclass
class Problem(Exception):
    """What is wrong with the setting `key`. Unless it `is_certain`, the machines may still get what they need."""

    key: str
    text: str
    is_certain: bool = True

    def __str__(self) -> str:
        return f"{self.key}: {self.text}"


@contextmanager
def blaming(key: str, url: str) -> Iterator[None]:
    """Turn the errors of a download from `url` into a Problem of the setting `key`."""
    try:
        yield
    except (ActionFailed, requests.RequestException) as error:
        cause = error.__cause__ if isinstance(error, ActionFailed) else error
        if not isinstance(cause, requests.RequestException):
            raise Problem(key, str(error)) from error
        if cause.response is None:
            raise Problem(
                key, f"this computer cannot reach {url} ({type(cause).__name__})", is_certain=False
            ) from error
        # Any other status may come from a proxy, or from a limit for this computer.
        status = cause.response.status_code
        raise Problem(key, f"{url} responds with {status}", is_certain=status in ABSENT) from error


def download(key: str, url: str, **options: Any) -> requests.Response:
    """A successful response; raises Problem."""
    with blaming(key, url):
        reply = requests.get(url, timeout=TIMEOUT_S, **options)
        reply.raise_for_status()
        return reply


def require_file(key: str, url: str) -> None:
    """Raise Problem unless the file exists; its content is not downloaded."""
    download(key, url, stream=True).close()
