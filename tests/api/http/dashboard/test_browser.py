"""Tests that open the dashboard of a real demo in headless Chromium.

The tests share one demo. Every test fails on a console error and on a request to another host.
"""

import re
import shutil
import tempfile
from collections.abc import Iterator
from urllib.parse import quote

import httpx
import pytest
from playwright.sync_api import Browser, Locator, Page, expect, sync_playwright

from tests.support.demo import WITHIN_S, Prompt, running_demo

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]

MARKUP = '<img src="http://example.com/x" onerror="console.error(1)">'


@pytest.fixture(scope="module")
def demo() -> Iterator[Prompt]:
    # The path must be short enough for the demo's Unix socket.
    with (
        tempfile.TemporaryDirectory(prefix="d", dir="/tmp", ignore_cleanup_errors=True) as tmp,
        running_demo(tmp) as prompt,
    ):
        yield prompt


@pytest.fixture(scope="module")
def url(demo: Prompt) -> str:
    """Return the address of the dashboard, as the demo prints it."""
    (line,) = [line for line in demo.output if line.startswith("Dashboard: ")]
    return line.removeprefix("Dashboard: ")


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    expect.set_options(timeout=WITHIN_S * 1000)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=CHROMIUM)


@pytest.fixture
def errors() -> list[str]:
    """Return the list that collects the page's console errors and uncaught exceptions."""
    return []


@pytest.fixture
def page(browser: Browser, url: str, errors: list[str]) -> Iterator[Page]:
    """Yield the dashboard when it shows a healthy cluster."""
    requests: list[str] = []
    with browser.new_page(color_scheme="light", reduced_motion="reduce") as page:
        page.on("console", lambda m: errors.append(m.text) if m.type == "error" else None)
        page.on("pageerror", lambda error: errors.append(str(error.stack)))
        page.on("request", lambda request: requests.append(request.url))
        page.goto(url)
        expect(page.locator("#health-word")).to_have_text("Healthy")
        yield page
    assert not errors
    assert not [request for request in requests if not request.startswith(url)]


def put(url: str, key: bytes, value: bytes, keyspace: str = "default") -> None:
    path = f"v1/keyspaces/{keyspace}/keys/{quote(key, safe='')}"
    httpx.put(url + path, content=value, timeout=WITHIN_S).raise_for_status()


def look_up(page: Page, prefix: str) -> None:
    page.get_by_label("Key or prefix").fill(prefix)
    page.keyboard.press("Enter")


def row(page: Page, table: str, node: str) -> Locator:
    return page.locator(f"{table} tr[data-node={node}]")


def test_a_killed_node_is_marked_down_and_misses_a_write(
    page: Page, demo: Prompt, url: str
) -> None:
    expect(page.locator("#health-sentence")).to_contain_text("3 of 3 nodes up")
    demo.run("kill n3")
    expect(page.locator("#health-word")).to_have_text("Degraded")
    expect(row(page, "#nodes", "n3")).to_contain_text("Down")
    expect(page.locator("#ring [data-node=n3] path.down")).to_have_count(1)
    expect(page.locator("#ring .under-replicated")).to_have_count(1)

    put(url, b"user:1001", b"John Doe")
    expect(page.locator("#hints .bar-row")).to_contain_text("n3")
    look_up(page, "user:1001")
    expect(page.locator("#key-detail pre")).to_have_text("John Doe")
    expect(row(page, "#key-detail", "n3")).to_contain_text("Unreachable")
    report = httpx.get(url + "v1/cluster/replicas?key=user:1001", timeout=WITHIN_S).json()
    (stamp,) = {replica["stamp"] for replica in report["replicas"]} - {""}
    expect(row(page, "#key-detail", "n1")).to_contain_text(stamp)

    demo.run("restart n3")
    expect(row(page, "#key-detail", "n3")).to_contain_text(stamp)
    expect(page.locator("#health-word")).to_have_text("Healthy")


def test_keys_and_values_are_shown_as_text(page: Page, url: str) -> None:
    put(url, b"odd:" + MARKUP.encode(), MARKUP.encode())
    put(url, "odd:\u202ereversed".encode(), b"")
    put(url, b"odd:\xff", b"a\x00\xfe")
    look_up(page, "odd:")
    keys = page.locator("#key-list button")
    expect(keys).to_have_text([f"odd:{MARKUP}", r"odd:\u{202e}reversed", r"odd:\xff"])
    expect(page.locator("#key-detail pre")).to_have_text(MARKUP)
    assert page.locator("main img").count() == 0

    keys.first.focus()
    page.keyboard.press("ArrowDown")
    page.keyboard.press("ArrowDown")
    expect(page.locator("#key-detail pre")).to_have_text(r"a\x00\xfe")


def test_the_page_works_with_a_keyboard_on_a_narrow_screen(page: Page) -> None:
    page.set_viewport_size({"width": 360, "height": 640})
    ring = page.get_by_role("slider")
    for _ in range(5):
        page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    expect(page.locator("body")).to_have_css("color-scheme", "dark")
    page.keyboard.press("Tab")
    page.keyboard.press("Tab")
    page.keyboard.press("ArrowLeft")
    expect(ring).to_have_attribute("aria-valuetext", re.compile("^Group 255, n"))
    assert page.evaluate("document.documentElement.scrollWidth") == 360


def test_the_page_reports_a_lost_connection_and_recovers(page: Page, errors: list[str]) -> None:
    page.route("**/v1/cluster/status", lambda route: route.abort())
    expect(page.locator("#health-word")).to_have_text("Disconnected")
    page.unroute_all(behavior="wait")
    expect(page.locator("#health-word")).to_have_text("Healthy")
    errors[:] = [error for error in errors if "net::ERR_FAILED" not in error]


def test_requests_and_raft_leaders_appear(page: Page, url: str) -> None:
    settings = {"name": "locks", "mode": "raft", "groups": 2}
    httpx.post(url + "v1/cluster/keyspaces", json=settings, timeout=WITHIN_S).raise_for_status()
    page.locator("#ring-keyspace").select_option("locks")
    expect(page.locator("#ring .leader")).to_have_count(2)
    expect(page.locator("#raft .bar-row")).to_have_count(3)

    write_p99 = page.locator("#latency dd").last
    writes = page.locator("#throughput dd").nth(1)
    while "s" not in write_p99.inner_text() or writes.inner_text() == "0":
        put(url, b"load", b"1")


def test_shard_groups_move_to_a_new_node(page: Page, demo: Prompt) -> None:
    demo.run("add")
    # The new node cannot receive its groups while it is paused, so the page cannot miss the change.
    demo.run("pause n4")
    track = page.locator("#ring [data-node=n4]")
    expect(track.locator(".incoming")).to_have_count(1)
    expect(page.locator("#ring-center")).to_contain_text("groups moved")

    demo.run("resume n4")
    expect(page.locator("#ring-center")).to_contain_text(re.compile(r"[1-9]\d*%|256shard"))
    expect(track.locator(".replica")).to_have_count(1)
    expect(row(page, "#nodes", "n4").locator("td").nth(2)).to_have_text(re.compile("^[1-9]"))
