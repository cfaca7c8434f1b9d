"""An emulated wordpress.org: offers one maintenance release for the lab's WordPress, and serves its package.

The release differs from the image only in its version number. WordPress falls back to HTTP where HTTPS is refused.
"""

import io
import re
import zipfile
from email.utils import formatdate
from pathlib import Path
from typing import Any

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from lab.daemon.web_server import serve_folder

# WordPress downloads nothing from private or documentation addresses. This one is of the AS112 sink (RFC 7534); in the
# lab's network, which has no route out, it is a local address.
ADDRESS, PORT = "192.175.48.80", 80
HOSTS = ("api.wordpress.org", "downloads.wordpress.org")
VERSION_FILE = "wp-includes/version.php"
VERSION = re.compile(r"^\$wp_version = '([^']+)';", re.MULTILINE)
RELEASED = formatdate(0, usegmt=True)  # long ago: a site without the release is overdue


def create_package(source: Path, version: str) -> bytes:
    """The files that WordPress's updater needs, from the WordPress in `source`, with another version number."""
    package = io.BytesIO()
    with zipfile.ZipFile(package, "w") as archive:
        for name in ("readme.html", "wp-admin/includes/update-core.php"):
            archive.writestr(f"wordpress/{name}", (source / name).read_bytes())
        text = VERSION.sub(f"$wp_version = '{version}';", (source / VERSION_FILE).read_text())
        archive.writestr(f"wordpress/{VERSION_FILE}", text)
    return package.getvalue()


def create_app(source: Path) -> Starlette:
    """The service for the WordPress in `source`. Sites of other versions count as up to date.

    If the folder does not exist, nothing is offered.
    """
    match = VERSION.search((source / VERSION_FILE).read_text()) if source.is_dir() else None
    outdated = match[1] if match else None
    release = f"{outdated}.1"  # four numbers, which no release of WordPress has

    async def check_version(request: Request) -> Response:
        installed = request.query_params.get("version", "")
        version = release if installed == outdated else installed
        url = f"http://{HOSTS[1]}/release/wordpress-{version}.zip"
        offer: dict[str, Any] = {
            "download": url,
            "locale": "en_US",
            "packages": {"full": url, "no_content": False, "new_bundled": False, "partial": False, "rollback": False},
            "current": version,
            "version": version,
            "php_version": "5.6.20",
            "mysql_version": "5.0",
            "new_bundled": "",
            "partial_version": False,
        }
        kinds = ["latest"] if version == installed else ["upgrade", "autoupdate"]
        return JSONResponse({"offers": [{"response": kind, **offer} for kind in kinds], "translations": []})

    async def download(_: Request) -> Response:
        headers = {"Last-Modified": RELEASED}
        return Response(create_package(source, release), media_type="application/zip", headers=headers)

    return Starlette(
        routes=[
            Route("/core/version-check/1.7/", check_version, methods=["GET", "POST"]),
            *([Route(f"/release/wordpress-{release}.zip", download)] if outdated else []),
        ]
    )


if __name__ == "__main__":
    serve_folder(create_app)
