"""Tests of the dashboard's files and of the routes that serve them."""

import asyncio
import hashlib
import re

import httpx
import pytest
from starlette.applications import Starlette

from dynakv.api.http.dashboard.files import STATIC, routes

MODULES = {path.name: path.read_text(encoding="utf-8") for path in STATIC.glob("*.js")}


def get(path: str, headers: dict[str, str] | None = None) -> httpx.Response:
    async def request() -> httpx.Response:
        transport = httpx.ASGITransport(Starlette(routes=routes()))
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
            return await client.get(path, headers=headers)

    return asyncio.run(request())


def test_every_file_that_the_page_refers_to_is_served() -> None:
    page = get("/")
    assert page.headers["Content-Type"] == "text/html; charset=utf-8"
    paths = set(re.findall(r'"(dashboard/[^"]+)"', page.text))
    for source in MODULES.values():
        paths.update(f"dashboard/{name}" for name in re.findall(r'from "\./([^"]+)"', source))
    assert {"dashboard/main.js", "dashboard/ring.js"} <= paths
    assert {f"/{path}" for path in paths} <= {route.path for route in routes()}


def test_an_unchanged_file_is_not_sent_again() -> None:
    first = get("/dashboard/main.js")
    assert first.headers["Content-Type"] == "text/javascript; charset=utf-8"
    assert get("/dashboard/main.js", {"If-None-Match": first.headers["ETag"]}).status_code == 304
    assert get("/dashboard/api.js", {"If-None-Match": first.headers["ETag"]}).status_code == 200


@pytest.mark.parametrize("path", ["..%2ffiles.py", "%2e%2e/files.py", "vendor", "missing.js"])
def test_no_other_file_is_served(path: str) -> None:
    assert get(f"/dashboard/{path}").status_code == 404


def test_the_vendored_files_match_their_checksums() -> None:
    vendor = STATIC / "vendor"
    expected = [line.split() for line in (vendor / "SHA256SUMS").read_text().splitlines()]
    assert {name: checksum for checksum, name in expected} == {
        path.name: hashlib.sha256(path.read_bytes()).hexdigest()
        for path in vendor.iterdir()
        if path.suffix not in ("", ".txt")
    }


def test_no_module_parses_text_as_html_or_code() -> None:
    pattern = re.compile(r"(inner|outer|Adjacent|set)HTML|document\.write|Parser|Fragment|\beval\(")
    assert not [name for name, source in MODULES.items() if pattern.search(source)]


def test_only_one_module_sends_requests() -> None:
    pattern = re.compile(r"\bfetch\(|XMLHttpRequest|WebSocket|EventSource|sendBeacon")
    assert [name for name, source in MODULES.items() if pattern.search(source)] == ["api.js"]
