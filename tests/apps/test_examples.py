"""The programs in `docs/examples/` print what docs/how-to/applications.md shows."""

import runpy
from collections.abc import Iterator

import pytest

from dynakv.testing import Cluster
from tests.docs.pages import ROOT, parse_blocks

pytestmark = pytest.mark.slow

OUTPUTS = {
    block.text.split()[1]: block.expected_output
    for block in parse_blocks((ROOT / "docs/how-to/applications.md").read_text())
    if block.text.startswith("python docs/examples/")
}
PROGRAMS = sorted(
    path.name for path in (ROOT / "docs/examples").glob("*.py") if not path.match("test_*")
)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, proxies=False) as running:
        yield running


@pytest.mark.parametrize("program", PROGRAMS)
def test_an_example_prints_the_documented_output_each_time(
    program: str,
    cluster: Cluster,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("DYNAKV_ENDPOINTS", cluster.endpoints)
    for _ in range(2):
        runpy.run_path(str(ROOT / "docs/examples" / program), run_name="__main__")
        assert capsys.readouterr().out == OUTPUTS[f"docs/examples/{program}"]
