"""Tests that log in to the dashboard of a node with TLS and authentication, in Chromium."""

import asyncio
import shutil
from collections.abc import Iterator

import httpx
import pytest
from playwright.sync_api import Browser, Page, expect, sync_playwright

from tests.support.http import wait_writable
from tests.support.processes import START_TIMEOUT_S
from tests.support.security import ADMIN, ADMIN_PASSWORD, unstarted_secure_cluster

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]

PASSWORD = "pässwörd: ✓"


@pytest.fixture(scope="module")
def admin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[httpx.Client]:
    """Yield a client that logs in with the admin's certificate."""
    with unstarted_secure_cluster(tmp_path_factory.mktemp("node"), 1, http=True) as cluster:
        asyncio.run(cluster.start())
        context = cluster.certificates.ssl_context(cluster.admin_certificate)
        url = f"https://{cluster.nodes[0].http}"
        with httpx.Client(base_url=url, verify=context, timeout=60, trust_env=False) as client:
            wait_writable(client)
            yield client


@pytest.fixture(scope="module")
def browser(admin: httpx.Client) -> Iterator[Browser]:  # Playwright would block asyncio.run.
    expect.set_options(timeout=START_TIMEOUT_S * 1000)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=CHROMIUM)


@pytest.fixture
def page(browser: Browser, admin: httpx.Client) -> Iterator[Page]:
    errors: list[str] = []
    with browser.new_page(ignore_https_errors=True, reduced_motion="reduce") as page:
        page.on("pageerror", lambda error: errors.append(str(error.stack)))
        page.goto(str(admin.base_url))
        yield page
    assert not errors


def log_in(page: Page, user: str, password: str) -> None:
    page.get_by_label("User").fill(user)
    page.get_by_label("Password").fill(password)
    page.get_by_role("button", name="Log in").click()


def test_a_login_lasts_until_the_user_logs_out(page: Page) -> None:
    log_in(page, ADMIN, "not the password")
    expect(page.get_by_role("alert")).to_contain_text("password")
    expect(page.locator("main")).to_be_hidden()
    log_in(page, ADMIN, ADMIN_PASSWORD)
    expect(page.locator("#nodes")).to_contain_text("n1")
    page.reload()
    expect(page.locator("#nodes")).to_contain_text("n1")
    stored = "JSON.stringify([sessionStorage, localStorage, document.cookie, location.href])"
    assert ADMIN_PASSWORD not in page.evaluate(stored)
    page.get_by_role("button", name="Log out admin").click()
    expect(page.locator("#login")).to_be_visible()
    assert "token" not in page.evaluate(stored)


def test_a_user_sees_only_its_keys_and_only_until_it_is_dropped(
    page: Page, admin: httpx.Client
) -> None:
    grant = {"permission": "read", "keyspace": "default", "prefix": "app/"}
    admin.post("/v1/cluster/roles", json={"name": "app", "grants": [grant]}).raise_for_status()
    user = {"name": "ada", "roles": ["app"], "password": PASSWORD}
    admin.post("/v1/cluster/users", json=user).raise_for_status()
    for key in ("app/key", "other"):
        admin.put(f"/v1/keyspaces/default/keys/{key}", content="a value").raise_for_status()
    log_in(page, "ada", PASSWORD)
    expect(page.locator("#health-word")).to_have_text("Not permitted")
    expect(page.locator("#key-list li")).to_have_text(["app/key"])
    expect(page.get_by_role("group", name="Value")).to_have_text("a value")
    admin.delete("/v1/cluster/users/ada").raise_for_status()
    page.get_by_role("button", name="Pause").dblclick()  # Resuming polls at once.
    expect(page.get_by_role("alert")).to_contain_text("revoked")
    assert "app/key" not in page.content()
    log_in(page, "", admin.post("/v1/cluster/login").json()["token"])
    expect(page.locator("#nodes")).to_contain_text("n1")
