"""The API documentation works in a browser that can reach only the node."""

import asyncio
import shutil
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import sync_playwright

from dynakv.api.http import api_docs
from tests.support.http import wait_writable
from tests.support.processes import WAIT_TIMEOUT_S, unstarted_cluster

CHROMIUM = shutil.which("chromium")


@pytest.mark.slow
@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
def test_the_page_writes_a_key_without_errors_or_other_hosts(tmp_path: Path) -> None:
    errors: list[str] = []
    urls: list[str] = []
    with unstarted_cluster(tmp_path, 1, http=True) as cluster:
        asyncio.run(cluster.start())
        with httpx.Client(base_url=f"http://{cluster[0].http}", trust_env=False) as client:
            wait_writable(client)
        origin = f"http://{cluster[0].http}/"
        with sync_playwright() as playwright:
            page = playwright.chromium.launch(executable_path=CHROMIUM).new_page()
            page.set_default_timeout(WAIT_TIMEOUT_S * 1000)
            page.on("console", lambda m: errors.append(m.text) if m.type == "error" else None)
            page.on("pageerror", lambda error: errors.append(str(error)))
            page.on("request", lambda request: urls.append(request.url))
            page.goto(f"{origin}docs")
            page.click('[data-path="/api/set"]')
            page.get_by_role("button", name="Try it out").click()
            page.get_by_role("button", name="Execute").click()
            status = page.locator(".live-responses-table .response .response-col_status")
            assert status.inner_text() == "200"
    assert not errors
    assert [url for url in urls if not url.startswith((origin, "data:", "blob:"))] == []


def test_all_requests_for_a_file_share_one_copy_of_it() -> None:
    route = next(route for route in api_docs.routes() if route.path.endswith("bundle.js"))
    first, second = (asyncio.run(route.endpoint(None)) for _ in range(2))
    assert first.body is second.body
