"""The lab's backup server. It emulates restic's REST server on a machine outside of the target.

restic's design documents describe the protocol (“REST Backend”). The server sees encrypted data only.
"""

import re
from pathlib import Path

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import FileResponse, JSONResponse, Response
from starlette.routing import Route

from lab.daemon.web_server import serve_folder

PORT = 8100
TYPES = ("data", "keys", "locks", "snapshots", "index")
NAME = re.compile(r"[0-9a-f]{64}")
LISTING = "application/vnd.x.restic.rest.v2"


def create_app(folder: Path) -> Starlette:
    """The application; its one repository is in `folder`."""

    async def create(request: Request) -> Response:
        if request.query_params.get("create") != "true":
            return Response(status_code=400)
        for kind in TYPES:
            (folder / kind).mkdir(parents=True, exist_ok=True)
        return Response()

    async def list_files(request: Request) -> Response:
        kind = request.path_params["kind"]
        if kind not in TYPES or not (folder / kind).is_dir():
            return Response(status_code=404)
        files = sorted(file for file in (folder / kind).iterdir() if NAME.fullmatch(file.name))
        return JSONResponse([{"name": f.name, "size": f.stat().st_size} for f in files], media_type=LISTING)

    async def handle_file(request: Request) -> Response:
        kind, name = request.path_params.get("kind", ""), request.path_params.get("name", "config")
        if kind and (kind not in TYPES or not NAME.fullmatch(name)):
            return Response(status_code=404)
        file = folder / kind / name
        if request.method == "POST":
            if file.exists():
                return Response(status_code=403)
            unfinished = file.with_name(f".{name}")
            with unfinished.open("wb") as target:
                async for chunk in request.stream():
                    target.write(chunk)
            unfinished.replace(file)
            return Response()
        if not file.is_file():
            return Response(status_code=404)
        if request.method == "DELETE":
            file.unlink()
            return Response()
        return FileResponse(file, media_type="application/octet-stream")

    methods = ["GET", "HEAD", "POST", "DELETE"]
    return Starlette(
        routes=[
            Route("/", create, methods=["POST"]),
            Route("/config", handle_file, methods=methods),
            Route("/{kind}/", list_files),
            Route("/{kind}/{name}", handle_file, methods=methods),
        ]
    )


if __name__ == "__main__":
    serve_folder(create_app)
