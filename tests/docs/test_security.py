"""Follow the pages that set up a secured cluster, connect to it and replace one of its nodes."""

import pytest

from tests.docs.pages import ROOT, parse_blocks, shift_ports
from tests.docs.test_tutorial import free_base, reader
from tests.support.programs import needs

pytestmark = needs("openssl")


@pytest.mark.slow
def test_the_how_to_prints_the_documented_output() -> None:
    base = free_base()
    blocks = parse_blocks(shift_ports((ROOT / "docs/operations/security.md").read_text(), base))
    with reader(base, demo_runs=False) as page:
        for block in blocks:
            if block.runs:
                page.run(block)


@pytest.mark.nightly
def test_a_dead_node_is_replaced_and_an_empty_one_is_rebuilt() -> None:
    base = free_base()
    security, replacement = (
        parse_blocks(shift_ports((ROOT / "docs/operations" / name).read_text(), base))
        for name in ("security.md", "replace-node.md")
    )
    setup = [block for block in security if block.section.startswith(("1.", "2.", "3."))]
    # The default wait before a recovery would take half of the time that a block may use.
    setup[0].text = f"export DYNAKV__TIMING__RECOVER_AFTER_MS=15000\n{setup[0].text}"
    with reader(base, demo_runs=False) as page:
        for block in setup + replacement:
            if block.runs:
                page.run(block)
