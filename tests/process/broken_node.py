"""`dynakv` with a planted bug of Raft mode: python -m tests.process.broken_node BUG start ..."""

import sys

from dynakv.cli.server.main import main
from tests.sim.mutants.raft import MUTANTS

if __name__ == "__main__":
    bug = sys.argv.pop(1)
    with MUTANTS[bug]():
        main()
