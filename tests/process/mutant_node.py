"""Run `dynakv` with one of the Raft mutants (deliberate bugs) of the simulator's tests.

Usage: python -m tests.process.mutant_node MUTANT start ...
"""

import sys

from dynakv.cli.server.main import main
from tests.sim.mutants.raft import MUTANTS

if __name__ == "__main__":
    mutant = sys.argv.pop(1)
    with MUTANTS[mutant]():
        main()
