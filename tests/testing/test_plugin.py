"""Tests of the pytest plugin, which run pytest in a project outside this repository."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, parse_blocks


def run_pytest(directory: Path, source: str) -> subprocess.CompletedProcess[str]:
    """Run a test file with no other plugin than ours, which pytest finds by its entry point."""
    (directory / "test_application.py").write_text(source)
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "dynakv", "--strict-markers", "-W", "error"],
        cwd=directory,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )


def test_a_project_that_uses_no_fixture_imports_almost_nothing(tmp_path: Path) -> None:
    source = """
import sys

def test_imports():
    ours = {name for name in sys.modules if name.startswith("dynakv")}
    assert ours == {"dynakv", "dynakv.version", "dynakv.testing", "dynakv.testing.plugin"}
    assert not {"grpc", "msgspec", "orjson"} & set(sys.modules)
"""
    result = run_pytest(tmp_path, source)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.slow
def test_the_example_of_a_partition_passes(tmp_path: Path) -> None:
    result = run_pytest(tmp_path, (ROOT / "docs" / "examples" / "test_partition.py").read_text())
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.nightly
def test_the_examples_in_the_guide_pass(tmp_path: Path) -> None:
    blocks = parse_blocks((ROOT / "docs/how-to/testing.md").read_text())
    source = "\n".join(block.text for block in blocks if block.language == "python")
    result = run_pytest(tmp_path, source)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.nightly
def test_the_marker_sets_options_and_a_failure_shows_the_logs(tmp_path: Path) -> None:
    source = """
import pytest

@pytest.mark.dynakv(nodes=1)
def test_fails(dynakv_cluster):
    raise ValueError(f"{len(dynakv_cluster.nodes)} node")
"""
    output = run_pytest(tmp_path, source).stdout
    assert "ValueError: 1 node" in output
    assert "Node logs of dynakv_cluster" in output
    assert '"event":"ready"' in output
