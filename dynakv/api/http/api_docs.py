"""The page `/docs`, which shows the OpenAPI document in Swagger UI without internet access.

The package fastapi-offline supplies the files of Swagger UI. Its own page is not used, because that
page has an inline script, which the listener's content security policy forbids.
"""

from functools import cache
from pathlib import Path
from typing import Final

import fastapi_offline
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

_STATIC: Final = Path(fastapi_offline.__file__).parent / "static"

_PAGE: Final = """<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>DynaKV HTTP API</title>
<link rel="icon" href="data:,">
<link rel="stylesheet" href="docs/swagger-ui.css">
</head>
<body>
<main id="api"></main>
<script src="docs/swagger-ui-bundle.js"></script>
<script src="docs/start.js"></script>
</body>
</html>
"""

# With its default `validatorUrl`, Swagger UI may send the document's address to swagger.io.
_START: Final = """SwaggerUIBundle({
  url: "openapi.json",
  dom_id: "#api",
  deepLinking: true,
  validatorUrl: null,
});
"""


def routes() -> list[Route]:
    """Return the routes of the page and of the files that it loads."""
    return [
        _text_route("/docs", _PAGE, "text/html"),
        _text_route("/docs/start.js", _START, "text/javascript"),
        _file_route("swagger-ui-bundle.js", "text/javascript"),
        _file_route("swagger-ui.css", "text/css"),
    ]


def _text_route(path: str, text: str, media_type: str) -> Route:
    async def respond(_: Request) -> Response:
        return Response(text, media_type=media_type)

    return Route(path, respond)


def _file_route(name: str, media_type: str) -> Route:
    # All requests share one copy. With `FileResponse`, each would collect its own, outside the
    # memory budget.
    read = cache((_STATIC / name).read_bytes)

    async def respond(_: Request) -> Response:
        return Response(read(), media_type=media_type)

    return Route(f"/docs/{name}", respond)
