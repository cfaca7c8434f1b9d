"""/access: permissions."""

from fastapi import FastAPI

from lab.api.auth import PRIVILEGES
from lab.api.parameters import Parameters, Read
from lab.api.responses import Data
from lab.api.rights import CallerRights
from lab.api.routes import API_PATH


class PermissionsParameters(Parameters):
    """GET /access/permissions."""

    path: str | None = None


def add_calls(app: FastAPI) -> None:
    """Add these calls to `app`."""

    @app.get(f"{API_PATH}/access/permissions")
    def permissions(parameters: Read[PermissionsParameters], rights: CallerRights) -> Data:
        # None: all privileges
        privileges = rights.privileges_at(parameters.path or "/")
        return Data(
            {parameters.path or "/": dict.fromkeys(PRIVILEGES if privileges is None else sorted(privileges), 1)}
        )
