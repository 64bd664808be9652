"""The steps of a salvage, which replaces the database of a stopped node with a verified copy.

1. Read the node's identity, metadata and commit log (`state.py`), and check that the directory
   belongs to this node and may be salvaged.
2. Copy the records into `dynakv.db.unfinished` (`rebuild.py`), apply the commit log, and mark the
   damaged groups as recovering. The old files are only read, so a crash up to here changes nothing.
3. Rename the durable copy to `dynakv.db.salvaged`. From here on, any start finishes the salvage.
4. Record the time in `last-salvage`, and move the old files into a directory `damaged-<time>`.
5. Rename the copy to `dynakv.db`.

The node deletes the old files when its recovery has finished.
"""

import shutil
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import apsw
from msgspec import Struct

from dynakv import limits
from dynakv.core.topology.layout import decode as decode_layout
from dynakv.errors import OperatorNeededError, StorageError
from dynakv.security.durable_files import sync
from dynakv.security.encryption import MasterKeys
from dynakv.storage.salvage.rebuild import rebuild
from dynakv.storage.salvage.report import read_report
from dynakv.storage.salvage.source import open_damaged
from dynakv.storage.salvage.state import SalvagedState, read_state
from dynakv.storage.sqlite import directory as directories
from dynakv.storage.sqlite.directory import COMMIT_LOG, DATABASE, Directory


class UnattendedPolicy(Struct, frozen=True):
    """The conditions under which a node salvages its directory without an operator."""

    node_id: str  # the directory must belong to this node
    interval_ms_min: int  # the shortest time since the previous salvage


class SalvageResult(Struct, frozen=True):
    """The result of a salvage."""

    node_id: str
    rows: int  # rows that were copied from the database, not counting the commit log
    recovering_groups: int  # shard groups that are marked as recovering
    members: int  # members in the node's layout, including itself
    # The reason why commits or metadata may be lost, so that every group is marked. Otherwise "".
    lost_commits: str


def salvage(
    path: Path,
    reason: str,
    policy: UnattendedPolicy | None,
    on_progress: Callable[[int], None],
    master_keys: MasterKeys | None = None,
) -> SalvageResult | None:
    """Salvage the data directory of a stopped node, or finish an interrupted salvage. O(rows).

    Args:
        path: The data directory.
        reason: The reason that the recovery marks give, unless there is a corruption report.
        policy: The conditions for a salvage without an operator, or None if an operator asked.
        on_progress: Called with the number of rows copied so far: with 0 when the copy starts, and
            then every `SALVAGE_PROGRESS_INTERVAL_MS`. It may raise an exception to abort.
        master_keys: The master keys of an encrypted directory. The copy keeps the data key.

    Returns:
        The result, or None if only the last steps of an earlier salvage were left to do.

    Raises:
        OperatorNeededError: The policy forbids the salvage, there is too little free space, the
            owner of the directory is unknown, or the disk failed.
        StorageError: The directory is in use, or has another format or owner, or needs another key.
    """
    directory = directories.lock(path, create=False, for_restore=True, master_keys=master_keys)
    try:
        result = None
        if not directory.salvaged.exists():
            report = read_report(directory.path, directory.key)
            reason = reason if report is None else report.reason
            try:
                result = _write_copy(directory, reason, policy, _throttle(on_progress))
            finally:
                directory.remove_temporary_files()  # an unfinished copy may have filled the disk
        # The reason may quote a key.
        note = reason if directory.key.is_public else "The log of the node has the reason."
        (directory.path / directories.LAST_SALVAGE).write_text(f"{note}\n", errors="replace")
        directory.move_database_aside(directories.DAMAGED_PREFIX)
        directory.salvaged.rename(directory.database)
        sync(directory.path)
    except (OSError, apsw.Error) as error:
        raise OperatorNeededError(
            f"data directory {directory.path}: salvage failed: {error}"
            f"{directories.format_advice(error)}"
        ) from error
    finally:
        directory.release()
    return result


def last_salvage_ms(path: Path) -> int:
    """Return the Unix time of a data directory's last salvage, or 0 if none is recorded."""
    try:
        return (path / directories.LAST_SALVAGE).stat().st_mtime_ns // 1_000_000
    except OSError:
        return 0


def delete_damaged_files(path: Path) -> list[Path]:
    """Delete the files that salvages have kept, and return their directories. Raises OSError."""
    kept = sorted(path.glob(f"{directories.DAMAGED_PREFIX}*"))
    for damaged in kept:
        shutil.rmtree(damaged)
    return kept


def _write_copy(
    directory: Directory,
    reason: str,
    policy: UnattendedPolicy | None,
    on_progress: Callable[[int], None],
) -> SalvageResult:
    """Write the complete and durable copy to `directory.salvaged`."""
    directory.remove_temporary_files()
    with ExitStack() as cleanup:
        source = open_damaged(directory.database, directory.unfinished, directory.key)
        if source is not None:
            cleanup.callback(source.close)
        state = read_state(directory.path, source, directory.key)
        if policy is not None:
            _check_policy(directory, policy, state, reason)
        _check_free_space(directory, reason)
        on_progress(0)
        rebuilt = rebuild(directory.unfinished, directory.key, source, state, reason, on_progress)
    directory.unfinished.rename(directory.salvaged)
    sync(directory.path)
    members = len(decode_layout(state.identity.layout).members)
    return SalvageResult(
        state.identity.node_id, rebuilt.rows, rebuilt.recovering_groups, members, state.loss
    )


def _check_policy(
    directory: Directory, policy: UnattendedPolicy, state: SalvagedState, reason: str
) -> None:
    path, owner = directory.path, state.identity.node_id
    if owner != policy.node_id:
        raise StorageError(
            f"data directory {path} belongs to node {owner!r}, not {policy.node_id!r}"
        )
    missing = [name for name in (DATABASE, COMMIT_LOG) if not (path / name).exists()]
    if missing and state.loss and len(decode_layout(state.identity.layout).members) == 1:
        raise OperatorNeededError(
            f"data directory {path} has no {missing[0]}, and no other node has its data. If the "
            "file was moved, move it back. Otherwise restore a snapshot with `dynakv restore`, or "
            f"continue without the file with `dynakv salvage --data-dir {path}`"
        )
    with suppress(FileNotFoundError):
        age_ms = abs(time.time() - (path / directories.LAST_SALVAGE).stat().st_mtime) * 1000
        if age_ms < policy.interval_ms_min:
            raise OperatorNeededError(
                f"{reason}. The data directory was already salvaged {age_ms:,.0f} ms ago, which is "
                f"less than storage.salvage_interval_ms_min = {policy.interval_ms_min:,}, so the "
                "disk or the memory may be failing. Replace the disk, or run `dynakv salvage "
                f"--data-dir {path}`, and start the node again"
            )


def _check_free_space(directory: Directory, reason: str) -> None:
    files = [*directory.path.glob(f"{DATABASE}*"), *directory.path.glob(f"{COMMIT_LOG}*")]
    needed = sum(file.stat().st_size for file in files)
    available = directories.bytes_above_reserve(directory.path)
    if needed > available:
        raise OperatorNeededError(
            f"{reason}. The data directory has too little free space for a salvage: the copy needs "
            f"{needed:,} bytes, and {available:,} are free above the reserve. Free some space, and "
            f"then run `dynakv salvage --data-dir {directory.path}` or start the node again"
        )


def _throttle(on_progress: Callable[[int], None]) -> Callable[[int], None]:
    """Return a function that passes on its first call, and then one call per interval."""
    due_s = float("-inf")

    def throttled(rows: int) -> None:
        nonlocal due_s
        if time.monotonic() >= due_s:
            due_s = time.monotonic() + limits.storage.SALVAGE_PROGRESS_INTERVAL_MS / 1000
            on_progress(rows)

    return throttled
