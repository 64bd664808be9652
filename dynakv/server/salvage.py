"""The process's reaction to corruption: it restarts itself and salvages its data directory.

The storage engine stops at the first data that fails verification, and the node's state in memory
may already depend on that data. The process therefore records the error and replaces itself with
`os.execv`. It keeps its PID, standard streams and environment, so it needs no supervisor. The new
process salvages the directory (`storage/salvage/`) before it opens any port, and then repairs the
damaged shard groups from its peers while it serves the others.

A node salvages its directory at most once per start, and at most once in
`storage.salvage_interval_ms_min`. A failing disk therefore cannot cause a restart loop.
"""

import asyncio
import os
import sys
import time
from functools import partial

import structlog
from msgspec.structs import asdict

from dynakv import limits
from dynakv.core.hlc import wall_ms_of
from dynakv.core.topology.layout import encode as encode_layout
from dynakv.errors import CorruptionError, EncryptionKeyError, OperatorNeededError
from dynakv.node.node import Node
from dynakv.observability.logging import flush_logs
from dynakv.security.encryption import MasterKeys
from dynakv.server import systemd
from dynakv.server.config.schema import ServerConfig
from dynakv.server.driver import Driver
from dynakv.storage.salvage import procedure
from dynakv.storage.salvage.report import CorruptionReport, NodeIdentity, write_report
from dynakv.storage.snapshot.detached import run_detached
from dynakv.storage.sqlite.store import Store
from dynakv.transport.connection import start_task

log = structlog.get_logger()


class _StopRequestedError(Exception):
    """The process received a termination signal during a salvage or an encryption."""


async def open_store(
    config: ServerConfig, layout: bytes, master_keys: MasterKeys | None, stop: asyncio.Event
) -> Store | None:
    """Open the data directory like `Store.open`, and salvage it first if it is corrupt.

    Returns:
        The store, or None if `stop` was set during a salvage or the encryption of the database.

    Raises:
        OperatorNeededError: The directory is corrupt, and the node may not salvage it by itself.
        StorageError: The directory cannot be used for another reason.
    """
    try:
        return await _open_or_salvage(config, layout, master_keys, stop)
    except _StopRequestedError:
        return None


async def _open_or_salvage(
    config: ServerConfig, layout: bytes, master_keys: MasterKeys | None, stop: asyncio.Event
) -> Store:
    due_s = float("-inf")

    def on_encrypting() -> None:
        nonlocal due_s
        if stop.is_set():
            raise _StopRequestedError
        if time.monotonic() >= due_s:
            due_s = time.monotonic() + limits.storage.SALVAGE_PROGRESS_INTERVAL_MS / 1000
            log.info("encrypting_database", data_dir=str(config.node.data_dir))
            systemd.extend_start_timeout(limits.storage.SALVAGE_STALL_MS_MAX)

    open_directory = partial(
        Store.open,
        config.node.data_dir,
        config.node_id,
        layout,
        memory=config.storage.memory_shares,
        master_keys=master_keys,
        on_encrypting=on_encrypting,
    )
    try:
        return await open_directory()
    except CorruptionError as error:
        reason = str(error)
    await asyncio.to_thread(_salvage, config, reason, master_keys, stop)
    try:
        return await open_directory()
    except CorruptionError as error:
        raise OperatorNeededError(
            f"{error}. The data directory was salvaged just now, so its disk is probably failing. "
            "Replace the disk, as described in docs/operations/recovery.md"
        ) from error


def _salvage(
    config: ServerConfig, reason: str, master_keys: MasterKeys | None, stop: asyncio.Event
) -> None:
    """Salvage the data directory, and report the progress to the log and to systemd."""

    def on_progress(rows: int) -> None:
        if stop.is_set():
            raise _StopRequestedError
        log.info("salvage_progress", rows=rows)
        systemd.extend_start_timeout(limits.storage.SALVAGE_STALL_MS_MAX)

    log.warning("corruption_detected", reason=reason)
    started_s = time.monotonic()
    policy = procedure.UnattendedPolicy(config.node_id, config.storage.salvage_interval_ms_min)
    result = procedure.salvage(config.node.data_dir, reason, policy, on_progress, master_keys)
    fields = {} if result is None else asdict(result)
    log.info("salvage_finished", **fields, duration_ms=int((time.monotonic() - started_s) * 1000))


def watch_store(store: Store, driver: Driver, node: Node) -> asyncio.Task[None]:
    """Halt the driver as soon as the store fails, and start the cleanup after a salvage.

    A flush, a snapshot or the check for removed files can find corruption while no request waits
    for the store. The caller must cancel the returned task at shutdown.
    """
    store.on_failure = lambda error: driver.halt(str(error))
    return start_task(_delete_damaged_files(store, node))


async def _delete_damaged_files(store: Store, node: Node) -> None:
    """Wait until no shard group is recovering, then delete the files that a salvage has kept."""
    while True:
        status = node.status()
        if not status.recovering_groups and not status.recovering_raft_groups:
            break
        await asyncio.sleep(limits.storage.SALVAGE_POLL_MS / 1000)
    try:
        deletion = run_detached(partial(procedure.delete_damaged_files, store.database.parent))
        for deleted in await asyncio.wrap_future(deletion):
            log.info("damaged_files_deleted", path=str(deleted))
    except OSError as error:
        log.warning("file_operation_failed", reason=f"damaged files were not deleted: {error}")


async def report_corruption(store: Store, node: Node) -> bool:
    """If the store has failed on corruption, record that in its data directory.

    Returns:
        True if the report is durable, so that the next start will salvage the directory.
    """
    if not isinstance(store.failure, CorruptionError):
        return False
    path, persisted = store.database.parent, store.persisted
    identity = NodeIdentity(
        persisted.node_id,
        persisted.incarnation,
        persisted.starts,
        store.commit_sequence,
        max(persisted.hlc_upper_bound_ms, wall_ms_of(node.context.clock.hlc.last) + 1),
        encode_layout(node.layout),
    )
    # The disk may hang, so the process waits for another thread, and only for a limited time.
    report = CorruptionReport(str(store.failure), identity)
    write = run_detached(partial(write_report, path, report, store.key, store.master_keys))
    try:
        async with asyncio.timeout(limits.storage.CORRUPTION_REPORT_WRITE_MS_MAX / 1000):
            await asyncio.wrap_future(write)
    except (EncryptionKeyError, OSError) as error:  # includes the timeout
        reason = f"the corruption report was not written to {path}: {error!r}"
        log.warning("file_operation_failed", reason=reason)
        return False
    return True


def restart_process() -> None:
    """Run the original command line again in this process.

    This function returns only if that fails. For the data directory, a restart is the same as a
    crash. The lock and all sockets are closed, because their descriptors are not inheritable.
    """
    log.warning("restarting", reason="the data directory is corrupt and will be salvaged")
    flush_logs()
    try:
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606 - no shell
    except OSError as error:
        log.critical("halted", reason=f"the process could not restart itself: {error}")
