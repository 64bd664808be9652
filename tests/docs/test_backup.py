"""Run the commands of the backup page against the demo cluster."""

import pytest

from tests.docs.pages import ROOT, parse_blocks
from tests.docs.test_tutorial import free_base, reader


@pytest.mark.nightly
def test_the_backup_page_prints_the_documented_output() -> None:
    with reader(free_base(), demo_runs=True) as page:
        for block in parse_blocks((ROOT / "docs/operations/backup.md").read_text()):
            if block.runs:
                page.run(block)
