"""Follow the security how-to from an empty directory to a secured cluster and its clients."""

import shutil

import pytest

from tests.docs.pages import ROOT, parse_blocks, shift_ports
from tests.docs.test_tutorial import free_base, reader


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
def test_the_how_to_prints_the_documented_output() -> None:
    base = free_base()
    blocks = parse_blocks(shift_ports((ROOT / "docs/operations/security.md").read_text(), base))
    with reader(base, demo_runs=False) as page:
        for block in blocks:
            if block.runs:
                page.run(block)
