"""Tests that the SVG image of a ring is well-formed and that its arcs match the layout."""

import math
import re
from xml.etree import ElementTree as ET

import pytest

from dynakv.cli.admin.ring.svg import OUTER_RADIUS, format_svg
from dynakv.reports.ring import build_report
from tests.cli.admin.ring.test_report import FIVE, member, state_of

SVG = "{http://www.w3.org/2000/svg}"
TITLE = re.compile(r"(\S+): shard groups (\d+) to (\d+), replica (\d+)")


def draw_ring(count: int = 5, **changes: object) -> ET.Element:
    members = [member(i, **changes) for i in range(1, count + 1)]  # type: ignore[arg-type]
    return ET.fromstring(
        format_svg(build_report(state_of(members, down=["n1"]), "default", groups=True))
    )


def test_arcs_are_exactly_the_replicas_of_all_groups() -> None:
    report = build_report(state_of(FIVE), "default", groups=True)
    nodes_by_arc: dict[tuple[int, int], str] = {}
    for path in ET.fromstring(format_svg(report)).iter(f"{SVG}path"):
        match = TITLE.fullmatch(path.findtext(f"{SVG}title") or "")
        assert match is not None
        for group in range(int(match[2]), int(match[3]) + 1):
            nodes_by_arc[group, int(match[4]) - 1] = match[1]
    assert report.groups is not None
    assert nodes_by_arc == {
        (g.group, band): node for g in report.groups for band, node in enumerate(g.replicas)
    }


def test_each_node_has_its_own_color() -> None:
    colors: dict[str, set[str]] = {}
    for path in draw_ring(7).iter(f"{SVG}path"):
        name = (path.findtext(f"{SVG}title") or "").partition(":")[0]
        colors.setdefault(name, set()).add(path.get("fill", ""))
    assert all(len(node_colors) == 1 for node_colors in colors.values())
    assert len(set.union(*colors.values())) == 7


def test_a_single_node_is_drawn_as_a_full_circle() -> None:
    (path,) = list(draw_ring(1).iter(f"{SVG}path"))
    points = re.findall(r"[ML](-?[\d.]+) (-?[\d.]+)", path.get("d", ""))
    assert len(points) == 4  # Two halves, because an arc of a full circle would draw nothing.
    radii = {round(math.hypot(float(x), float(y))) for x, y in points}
    assert max(radii) == OUTER_RADIUS


def test_zone_names_are_escaped() -> None:
    root = draw_ring(3, zone="<&\">'")
    assert any("<&\">'" in (text.text or "") for text in root.iter(f"{SVG}text"))


def test_a_long_label_is_truncated_but_complete_in_its_tooltip() -> None:
    texts = [text for text in draw_ring(3, zone="z" * 64).iter(f"{SVG}text") if len(text)]
    assert {len(text.text or "") for text in texts} == {16}
    assert texts[1].findtext(f"{SVG}title") == f"n2 ({'z' * 64})"


def test_a_node_that_is_down_is_marked_in_words() -> None:
    texts = [text for text in draw_ring(3).iter(f"{SVG}text") if text.get("class") == "down"]
    assert [text.text for text in texts] == ["n1 down"]


@pytest.mark.parametrize("count", [1, 3, 60])
def test_all_text_fits_inside_the_image(count: int) -> None:
    root = draw_ring(count)
    height = float(root.get("height", 0))
    rows = [float(text.get("y", 0)) for text in root.iter(f"{SVG}text")]
    assert max(rows) + 70 < height
