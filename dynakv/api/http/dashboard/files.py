"""The routes that serve the dashboard's files: `/` and everything below `/dashboard/`."""

from pathlib import Path
from typing import Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route
from xxhash import xxh3_64_hexdigest

STATIC: Final = Path(__file__).with_name("static")

# The module `mimetypes` depends on the machine's configuration, and a browser refuses to run a
# script that has the wrong type.
_MEDIA_TYPES: Final = {
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
    ".woff2": "font/woff2",
}


def routes() -> list[Route]:
    """Return one route for each file.

    The files are read now, about 170 KiB in total. A request therefore never waits for the disk,
    and no part of a request is ever used as a file name.
    """
    return [_file_route(file) for file in sorted(STATIC.rglob("*")) if file.suffix in _MEDIA_TYPES]


def _file_route(file: Path) -> Route:
    content = file.read_bytes()
    # Browsers revalidate every file, so they never mix the modules of two versions.
    headers = {"ETag": f'"{xxh3_64_hexdigest(content)}"', "Cache-Control": "no-cache"}

    async def serve(request: Request) -> Response:
        if request.headers.get("If-None-Match") == headers["ETag"]:
            return Response(status_code=304, headers=headers)
        return Response(content, media_type=_MEDIA_TYPES[file.suffix], headers=headers)

    name = file.relative_to(STATIC).as_posix()
    path = "/" if name == "index.html" else f"/dashboard/{name}"
    return Route(path, serve, methods=["GET"], include_in_schema=False)
