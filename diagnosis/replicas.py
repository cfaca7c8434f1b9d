"""What each replica does with the requests of a visitor and an editor, as seen on its worker."""

import json
import shlex
from base64 import b64decode
from dataclasses import dataclass, field
from enum import StrEnum
from http import HTTPStatus
from pathlib import Path
from typing import Any

from clients.wordpress import summarize_page
from common.page import explain_incomplete_page
from common.quotes import group_by_kind
from common.scripts import read_script
from environments.layout import LABELS, NAMESPACE
from environments.model import Environment, Machine
from health.part_state import HEALTHY_STATE, Kind, PartState
from provisioning.php import read_code
from provisioning.session import Session

FOLDER = Path(__file__).parent
ROOT = "/var/www/html"
NO_PAGE = PartState("no response", Kind.TIMED_OUT)


class Stage(StrEnum):
    """The stages of editor.php in their order. CODE is none of them: WordPress itself ended the script."""

    FILES = "files"
    DATABASE = "database"
    POST = "post"
    UPLOAD = "upload"
    DONE = "done"
    CODE = "code"


@dataclass(frozen=True)
class Probe:
    """How far editor.php came; without an `error`, it hangs in its `stage`, or did not start.

    `number` is that of MySQL's error. The site's user may not write to `denied_folder`.
    """

    stage: Stage | None = None
    error: str = ""
    number: int = 0
    denied_folder: str = ""


@dataclass(frozen=True)
class Rendering:
    """Why page.php ended, and in which file. If the active theme is broken, `theme` is an installed one that is not.

    `is_clean`: PHP has rendered the page to its end, without an error.
    """

    error: str = ""
    file: str = ""
    theme: str = ""
    is_clean: bool = False


@dataclass(frozen=True)
class Replica:
    """One replica. `page` and `administration` are the states of their responses.

    `shown` is the text of a response that failed, and `log` has the errors of Apache and PHP.
    """

    name: str
    node: str
    address: str
    is_running: bool = True
    page: PartState = HEALTHY_STATE
    administration: PartState = HEALTHY_STATE
    shown: str = ""
    log: tuple[str, ...] = ()
    probe: Probe = field(default_factory=Probe)
    rendering: Rendering = field(default_factory=Rendering)


def read_replicas(session: Session, worker: Machine, limit_s: float) -> list[Replica]:
    """The replicas on a worker; a request may take `limit_s`. Leaves nothing on the site. Raises Unreachable."""
    output = session.shell.run(worker, "sh", stdin=build_script(session.environment, limit_s)).stdout
    return parse_replicas(worker.name, output)


def build_script(environment: Environment, limit_s: float) -> str:
    """replicas.sh with its variables."""
    vip = str(environment.wordpress.vip)
    labels = (f"--label {key}={value}" for key, value in LABELS.items())
    variables = {
        "SELECTION": " ".join([*labels, f"--namespace ^{NAMESPACE}$"]),
        "HOSTS": f"{vip} {environment.edge.public_host}" if environment.edge else vip,
        "VIP": vip,
        "LIMIT_S": f"{limit_s:.1f}",
        "RETRY_S": f"{limit_s / 2:.1f}",
        "ROOT": ROOT,
        "EDITOR_PHP": read_code(FOLDER / "editor.php"),
        "PAGE_PHP": read_code(FOLDER / "page.php"),
    }
    lines = [f"{name}={shlex.quote(value)}" for name, value in variables.items()]
    return "\n".join([*lines, read_script(__file__, "replicas.sh")])


def parse_replicas(node: str, output: str) -> list[Replica]:
    """Parse the output of replicas.sh on the worker `node`."""
    return [_parse_replica(node, section.split("\n")) for section in f"\n{output}".split("\nreplica ")[1:]]


def _parse_replica(node: str, lines: list[str]) -> Replica:
    name, _, address = lines[0].partition(" ")
    rows = group_by_kind(lines[1:])
    values: dict[str, Any] = {}
    for path, status, encoded in (row.split(" ") for row in rows.get("response", ())):
        body = b64decode(encoded)
        if not (problem := _check_response(int(status), body, is_page=path == "/")).is_healthy:
            values["page" if path == "/" else "administration"] = problem
            values["shown"] = summarize_page(body.decode(errors="replace")) if body.strip() else ""
    probe = {key: value for row in rows.get("probe", ()) for key, value in json.loads(row).items()}
    return Replica(
        name,
        node,
        address,
        is_running="response" in rows,
        log=tuple(rows.get("log", ())),
        probe=Probe(**probe | {"stage": Stage(probe["stage"])}) if probe else Probe(),
        rendering=Rendering(**json.loads(rows.get("rendering", ["{}"])[0])),
        **values,
    )


def _check_response(status: int, body: bytes, *, is_page: bool) -> PartState:
    """Without a login, the administration responds with an error of the client. Redirects are followed at the VIP."""
    if not status:
        return NO_PAGE
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return PartState(f"HTTP {status}")
    is_redirect = HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.BAD_REQUEST
    return PartState.of(explain_incomplete_page(status, body)) if is_page and not is_redirect else HEALTHY_STATE
