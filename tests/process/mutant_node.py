"""Run `dynakv` with a mutant (a deliberate bug): one of the simulator's, or an unsynced commit log.

Usage: python -m tests.process.mutant_node MUTANT start ...
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from dynakv.cli.server.main import main
from dynakv.storage.sqlite.commit_log import CommitLog
from tests.sim.mutants.raft import MUTANTS


@contextmanager
def unsynced_commit_log() -> Iterator[None]:
    """Append to the commit log with `synchronous=OFF`."""
    create = CommitLog.__init__

    def create_unsynced(log: CommitLog, *arguments: Any) -> None:
        create(log, *arguments)
        log._connection.pragma("synchronous", "OFF")

    with patch.object(CommitLog, "__init__", create_unsynced):
        yield


if __name__ == "__main__":
    mutant = sys.argv.pop(1)
    with {**MUTANTS, "unsynced_commit_log": unsynced_commit_log}[mutant]():
        main()
