"""Schemathesis finds no server error in the HTTP API and no departure from its OpenAPI document."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.fuzz.harness import EFFORTS, Effort, Target, running_target

CONFIG = Path(__file__).with_name("schemathesis.toml")
HOOKS = Path(__file__).with_name("schemathesis_hooks.py")
ADMINISTRATION = "^/v1/cluster"


def run_schemathesis(target: Target, effort: Effort, directory: Path, *selection: str) -> None:
    """Test the selected operations on the first node, and fail with the tool's report."""
    size = (
        ["--max-time", str(int(effort.seconds / 2))]
        if effort.seconds
        else ["--phases", "examples,fuzzing", "--max-examples", "5", "--seed", "1"]
    )
    command = [sys.executable, "-m", "schemathesis.cli", "--no-color", "--config-file", str(CONFIG)]
    url = f"http://{target.cluster[0].http}/openapi.json"
    result = subprocess.run(
        [*command, "run", url, "--checks", "all", *size, *selection],
        cwd=directory,
        env={**os.environ, "SCHEMATHESIS_HOOKS": str(HOOKS)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize("effort", EFFORTS)
def test_every_operation_conforms_to_the_openapi_document(effort: Effort, tmp_path: Path) -> None:
    with running_target(tmp_path, effort, http=True) as target:
        run_schemathesis(target, effort, tmp_path, "--exclude-path-regex", ADMINISTRATION)
        target.assert_serving()
        # These operations come last, because they may drop keyspaces.
        selection = ["--include-path-regex", ADMINISTRATION]
        if effort.nodes > 1:  # Applying a ring change could remove the node under test.
            selection += ["--exclude-path", "/v1/cluster/ring/apply"]
        run_schemathesis(target, effort, tmp_path, *selection)
        target.assert_only_removed_nodes_exited()
