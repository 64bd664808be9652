"""Validate and apply the layout changes with which a keyspace is restored from a backup.

A restore fills a *staging keyspace*, which has a new ID and serves no client. Its records therefore
cannot mix with older records, tombstones or GC watermarks. One layout change then gives it its
final name, and drops the keyspace that had this name. Grants refer to names, so they apply to the
restored keyspace from that moment on. `DropKeyspace` abandons a restore.

Every change may be repeated, because its caller may not have learned the outcome.
"""

from msgspec import Struct
from msgspec.structs import replace
from xxhash import xxh3_64_hexdigest

from dynakv import limits
from dynakv.core.topology.keyspace_changes import (
    CreateKeyspace,
    DropKeyspace,
    apply_keyspace_change,
    check_keyspace_count,
    check_settings,
)
from dynakv.core.topology.layout import (
    DEFAULT_KEYSPACE,
    STAGING_PREFIX,
    Keyspace,
    KeyspaceId,
    KeyspaceSettings,
    Layout,
    Staging,
)
from dynakv.errors import ErrorKind, Failure


class BeginRestore(Struct, frozen=True, tag=True):
    """A request to create a staging keyspace, unless an earlier request has created it."""

    settings: KeyspaceSettings  # These have the final name, not the staging name.
    source: str  # Identifies the data, so that only the same restore resumes.
    replace: bool = False  # Begin even if a keyspace with the final name exists.
    timeout_ms: int = 0


class CheckpointRestore(Struct, frozen=True, tag=True):
    """A request to store the progress of a restore. A lower checkpoint has no effect."""

    keyspace_id: int
    checkpoint: int
    timeout_ms: int = 0


class FinishRestore(Struct, frozen=True, tag=True):
    """A request to give a staging keyspace its final name, so that clients can use it."""

    keyspace_id: int
    replace: bool = False  # Drop the keyspace that has the final name.
    timeout_ms: int = 0


RestoreChange = BeginRestore | CheckpointRestore | FinishRestore


def staging_name(name: str) -> str:
    """Return the name of the staging keyspace for a final name. A long name is abbreviated."""
    full, length_max = STAGING_PREFIX + name, limits.topology.KEYSPACE_NAME_BYTES_MAX
    if len(full) <= length_max:
        return full
    suffix = f"~{xxh3_64_hexdigest(name.encode())}"
    return full[: length_max - len(suffix)] + suffix


def find_keyspace(layout: Layout, keyspace_id: int) -> Keyspace | None:
    """Return the keyspace with this ID, or None."""
    return next((k for k in layout.keyspaces if k.keyspace_id == keyspace_id), None)


def no_such_restore(keyspace_id: int) -> Failure:
    """Return the failure for an ID that does not belong to a staging keyspace."""
    return _precondition(
        f"keyspace_id {keyspace_id:016x} is not a staging keyspace. Its restore has finished, or"
        " the staging keyspace was dropped."
    )


def apply_restore_change(
    layout: Layout, change: RestoreChange, keyspace_id: KeyspaceId
) -> Layout | Failure:
    """Return the next layout, or the reason why the change is invalid.

    Args:
        layout: The current layout.
        change: The step of the restore.
        keyspace_id: A new ID, which is used only if the change creates a staging keyspace.
    """
    if isinstance(change, BeginRestore):
        result = _begin(layout, change, keyspace_id)
    elif (keyspace := find_keyspace(layout, change.keyspace_id)) is None:
        result = no_such_restore(change.keyspace_id)
    elif keyspace.staging is None:
        result = layout  # The restore has already finished.
    elif isinstance(change, CheckpointRestore):
        checkpoint = max(change.checkpoint, keyspace.staging.checkpoint)
        staging = replace(keyspace.staging, checkpoint=checkpoint)
        result = _with_keyspace(layout, replace(keyspace, staging=staging))
    else:
        result = _finish(layout, change, keyspace, keyspace.staging.settings)
    return result if isinstance(result, Failure) else replace(result, epoch=layout.epoch + 1)


def implied_keyspace_change(
    layout: Layout, change: RestoreChange
) -> CreateKeyspace | DropKeyspace | None:
    """Return the creation or the drop that a valid change includes, if any.

    The change needs the same members to be up as that creation or drop.
    """
    if isinstance(change, BeginRestore):
        return _create_staging(change.settings)
    keyspace = find_keyspace(layout, change.keyspace_id)
    if isinstance(change, FinishRestore) and keyspace is not None and keyspace.staging is not None:
        return DropKeyspace(keyspace.staging.settings.name)
    return None


def _create_staging(settings: KeyspaceSettings) -> CreateKeyspace:
    return CreateKeyspace(replace(settings, name=staging_name(settings.name), redis_db=None))


def _begin(layout: Layout, change: BeginRestore, keyspace_id: KeyspaceId) -> Layout | Failure:
    settings = change.settings
    if settings.name == DEFAULT_KEYSPACE or settings.redis_db == 0:
        settings = replace(settings, redis_db=None)  # Number 0 always belongs to `default`.
    failure = (
        check_settings(settings)
        or _check_source(change.source)
        or _check_name_free(layout, settings.name, may_replace=change.replace)
    )
    if failure is not None:
        return failure
    create = _create_staging(settings)
    name, staging = create.settings.name, Staging(settings, change.source)
    if (existing := layout.keyspace(name)) is not None:
        assert existing.staging is not None
        if replace(existing.staging, checkpoint=0) == staging:
            return layout
        return _precondition(
            f"keyspace {settings.name!r} has an unfinished restore from"
            f" {existing.staging.source!r}, whose source or settings differ. Resume that restore,"
            f" or abandon it with 'dynakv-admin keyspace drop {name}'."
        )
    if (failure := check_keyspace_count(layout)) is not None:
        return failure
    if layout.change is not None:
        return _precondition(
            "cannot begin a restore while a ring change is in progress. Try again when the change"
            " has finished, or revert it."
        )
    layout = apply_keyspace_change(layout, create, keyspace_id)
    created = layout.keyspace(name)
    assert created is not None
    return _with_keyspace(layout, replace(created, staging=staging))


def _finish(
    layout: Layout, change: FinishRestore, keyspace: Keyspace, settings: KeyspaceSettings
) -> Layout | Failure:
    if (failure := _check_name_free(layout, settings.name, may_replace=change.replace)) is not None:
        return failure
    # The restored keyspace takes the Redis database number of the keyspace that it replaces.
    # Otherwise it gets the number from the backup, unless another keyspace has that number.
    redis_db = None if settings.redis_db in layout.redis_databases() else settings.redis_db
    if (replaced := layout.keyspace(settings.name)) is not None:
        redis_db = replaced.settings.redis_db or redis_db
        layout = apply_keyspace_change(layout, DropKeyspace(settings.name), keyspace.keyspace_id)
    settings = replace(settings, redis_db=redis_db)
    return _with_keyspace(layout, replace(keyspace, settings=settings, staging=None))


def _with_keyspace(layout: Layout, keyspace: Keyspace) -> Layout:
    """Return the layout with a new version of the keyspace that has the same ID."""
    others = [k for k in layout.keyspaces if k.keyspace_id != keyspace.keyspace_id]
    keyspaces = sorted([*others, keyspace], key=lambda k: k.settings.name)
    return replace(layout, keyspaces=tuple(keyspaces))


def _check_source(source: str) -> Failure | None:
    size, size_max = len(source.encode()), limits.topology.RESTORE_SOURCE_BYTES_MAX
    if 1 <= size <= size_max:
        return None
    return Failure(ErrorKind.INVALID, f"source must have 1 to {size_max} bytes, not {size}")


def _check_name_free(layout: Layout, name: str, *, may_replace: bool) -> Failure | None:
    if may_replace or layout.keyspace(name) is None:
        return None
    return _precondition(
        f"keyspace {name!r} already exists. Restore under another name, or replace the keyspace"
        " and all of its data with --replace."
    )


def _precondition(reason: str) -> Failure:
    return Failure(ErrorKind.PRECONDITION, f"nothing was done: {reason}")
