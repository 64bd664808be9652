"""Encryption at rest in a running process: loading the master keys, and following their rotation.

The node reads its master key file every `MASTER_KEY_POLL_MS`. If another key has become the first
one, the node wraps its data key with that key. An invalid file changes nothing, and neither does
a file without the key in use, because that file may be damaged or the wrong one. The same check
writes the node's key files again if they have been removed or damaged.
"""

import asyncio
import resource
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TypeVar

import structlog

from dynakv import limits
from dynakv.errors import EncryptionKeyError
from dynakv.security.encryption import MasterKeys
from dynakv.server.config.schema import ServerConfig
from dynakv.storage import data_key
from dynakv.storage.snapshot.detached import run_detached
from dynakv.storage.sqlite.directory import SNAPSHOTS
from dynakv.storage.sqlite.encrypt import find_unencrypted_copies
from dynakv.storage.sqlite.store import Store
from dynakv.storage.unsafe_recovery import find_unencrypted_plans

T = TypeVar("T")

log = structlog.get_logger()


def load_master_keys(config: ServerConfig) -> MasterKeys | None:
    """Return the configured master keys, or None if the node does not encrypt its files.

    With encryption, this also turns off core dumps, which would contain the keys and cached data.

    Raises:
        EncryptionKeyError: The master key file is unreadable or invalid.
    """
    path = config.encryption.master_key_file
    if path is None or config.in_memory:
        return None
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    return MasterKeys.load(path)


async def follow_master_key(store: Store, snapshots: Path | None) -> None:
    """Keep the data key of an encrypted store wrapped with the current master key. Never returns.

    `snapshots` is the configured snapshot directory, if there is one.
    """
    assert store.master_keys is not None
    path, current = store.master_keys.path, store.master_keys.current.key_id
    log.info("encryption_enabled", master_key=current, data_key=store.key.key_id)
    # The snapshot directory may hang, so the rotation does not wait for this report.
    directory = store.database.parent
    run_detached(partial(_report_unencrypted_copies, directory, snapshots or directory / SNAPSHOTS))
    last_failure = ""
    while True:
        await asyncio.sleep(limits.storage.MASTER_KEY_POLL_MS / 1000)
        try:
            master_keys = await _run(partial(MasterKeys.load, path))
            if all(key.key_id != current for key in master_keys.keys):
                raise EncryptionKeyError(  # noqa: TRY301
                    f"master key file {path} no longer contains master key {current}, which the "
                    "node needs for its next start. Add that key to the file again"
                )
            await _run(partial(data_key.store_key, directory, store.key, master_keys))
        except (EncryptionKeyError, OSError) as error:
            if str(error) != last_failure:
                log.warning("master_key_reload_failed", reason=str(error), master_key=current)
            last_failure = str(error)
            continue
        store.master_keys, last_failure = master_keys, ""
        if master_keys.current.key_id != current:
            previous, current = current, master_keys.current.key_id
            log.info("master_key_rotated", master_key=current, previous=previous)


async def _run(job: Callable[[], T]) -> T:
    return await asyncio.wrap_future(run_detached(job))


def _report_unencrypted_copies(directory: Path, snapshots: Path) -> None:
    if files := find_unencrypted_copies(directory, snapshots) + find_unencrypted_plans(directory):
        log.warning("unencrypted_copies_found", count=len(files), first=str(files[0]))
