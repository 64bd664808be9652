"""Small chunks and a checkpoint after every step, so that a few records cover every path."""

import pytest

from dynakv import limits
from dynakv.backup.job import Checkpoints
from dynakv.security import durable_files


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.storage, "BACKUP_CHUNK_BYTES", 200)
    monkeypatch.setattr(Checkpoints, "save_if_due", lambda self, worker: self._save(worker))
    monkeypatch.setattr(durable_files.os, "fsync", lambda descriptor: None)  # type: ignore[attr-defined]
