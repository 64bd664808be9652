"""The checker agrees with the published verdicts on histories recorded from other systems.

The histories are not part of the repository. The tests are skipped unless the environment variable
`DYNAKV_HISTORIES` names a folder with these files:

* One file per history, in a format that `sim/linearizability/formats.py` reads.
* `verdicts.tsv`, with one line per history: the file name, a tab, and `linearizable` or `not`.
"""

import os
from pathlib import Path

import pytest

from dynakv.sim.linearizability import formats
from dynakv.sim.linearizability.checker import STEPS_MAX, check, overall

FOLDER = os.environ.get("DYNAKV_HISTORIES")

pytestmark = pytest.mark.skipif(
    not FOLDER, reason="set DYNAKV_HISTORIES to a folder with recorded histories and verdicts.tsv"
)


def published_verdicts() -> list[tuple[Path, str]]:
    """Return the path and the expected verdict of each history."""
    if not FOLDER or not Path(FOLDER, "verdicts.tsv").exists():
        return []
    lines = Path(FOLDER, "verdicts.tsv").read_text(encoding="utf-8").splitlines()
    rows = (line.split("\t") for line in lines if line)
    return [(Path(FOLDER, name), verdict) for name, verdict in rows]


def test_folder_lists_at_least_one_history() -> None:
    assert published_verdicts(), f"{FOLDER}/verdicts.tsv is missing or empty"


@pytest.mark.parametrize(
    ("path", "verdict"), published_verdicts(), ids=lambda value: getattr(value, "name", value)
)
def test_verdict_matches_the_published_one(path: Path, verdict: str) -> None:
    operations, model = formats.read(path)
    assert operations
    verdicts = check(operations, model)
    assert overall(verdicts).value == verdict, "\n".join(map(str, verdicts))
    assert sum(v.steps for v in verdicts) < STEPS_MAX / 4  # stays well below the search limit
