"""Validate and apply requests to create, alter or drop a keyspace.

Each change produces the next version (epoch) of the layout, which is the cluster's metadata. The
members and the placement of the other keyspaces are unchanged, so requests for those keyspaces work
whichever of the two layouts a node has.

A keyspace's name can be reused after a drop, but its ID never is. The mode, replicas, groups and
hash_tags settings cannot be changed after creation. A drop is recorded in `Layout.dropped`, and
nodes delete a keyspace's rows only because of that record.
"""

import re
from typing import Final

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.topology import layout as topology_layout
from dynakv.core.topology.failures import unknown_keyspace
from dynakv.core.topology.layout import (
    DEFAULT_KEYSPACE,
    ConsistencyLevel,
    KeyspaceId,
    KeyspaceSettings,
    Layout,
    Mode,
)
from dynakv.errors import ErrorKind, Failure

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
# Modes that are not implemented. Keyspace creation and the configuration reject them by name.
UNSUPPORTED_MODES: Final = {
    Mode.ORDERED: "ordered keyspaces (linearizable reads and writes in two quorum rounds)",
}


class CreateKeyspace(Struct, frozen=True, gc=False):
    """A request to create an empty keyspace."""

    settings: KeyspaceSettings
    if_epoch: int = 0  # If not 0, the layout must have this epoch.
    timeout_ms: int = 0  # 0 selects the node's default timeout.


class AlterKeyspace(Struct, frozen=True, gc=False):
    """A request to change a keyspace's default level, default TTL or Redis database number.

    A field that has its default value leaves the setting unchanged.
    """

    keyspace: str
    default_level: ConsistencyLevel | None = None
    default_ttl_ms: int | None = None
    redis_db: int | UnsetType | None = UNSET  # None removes the number.
    if_epoch: int = 0
    timeout_ms: int = 0


class DropKeyspace(Struct, frozen=True, gc=False):
    """A request to remove a keyspace and all its data."""

    keyspace: str
    if_epoch: int = 0
    timeout_ms: int = 0
    # Drop it even if unreachable members could keep serving it. This declares them permanently
    # lost.
    force: bool = False


KeyspaceChange = CreateKeyspace | AlterKeyspace | DropKeyspace


def name_of(change: KeyspaceChange) -> str:
    """Return the name of the keyspace that a change applies to."""
    return change.settings.name if isinstance(change, CreateKeyspace) else change.keyspace


def validate_keyspace_change(layout: Layout, change: KeyspaceChange) -> Failure | None:
    """Return a failure if the keyspace cannot be created, altered or dropped now, or None."""
    failure = check_epoch(layout, change.if_epoch)
    if failure is not None:
        return failure
    if isinstance(change, CreateKeyspace):
        return _validate_create(layout, change.settings)
    if layout.keyspace(change.keyspace) is None:
        return unknown_keyspace(change.keyspace, (k.settings.name for k in layout.keyspaces))
    if isinstance(change, AlterKeyspace):
        return _validate_alter(layout, change)
    if change.keyspace == DEFAULT_KEYSPACE:
        return _precondition(
            f"keyspace {DEFAULT_KEYSPACE!r} cannot be dropped, because it serves Redis database 0 "
            "and all requests that name no keyspace. To empty it, delete its keys."
        )
    return None


def check_epoch(layout: Layout, if_epoch: int) -> Failure | None:
    """Return a failure if the cluster metadata is no longer at the version `if_epoch`.

    Return None if the version matches, or if `if_epoch` is 0, which skips the check.
    """
    if not if_epoch or if_epoch == layout.epoch:
        return None
    return _precondition(
        f"if_epoch is {if_epoch}, but the layout has epoch {layout.epoch}. Another request has "
        "changed the layout; review it and try again."
    )


def apply_keyspace_change(
    layout: Layout, change: KeyspaceChange, keyspace_id: KeyspaceId
) -> Layout:
    """Return the cluster metadata after a change that has passed `validate_keyspace_change`.

    `keyspace_id` is used only if the change creates a keyspace.
    """
    epoch = layout.epoch + 1
    by_name = {k.settings.name: k for k in layout.keyspaces}
    dropped = layout.dropped
    match change:
        case CreateKeyspace():
            settings = change.settings
            used = [*(k.number for k in layout.keyspaces), *(last for _, last in dropped)]
            by_name[settings.name] = topology_layout.place_keyspace(
                layout.members, settings, keyspace_id, epoch, max(used) + 1
            )
        case AlterKeyspace():
            old = by_name[change.keyspace]
            by_name[change.keyspace] = replace(old, settings=_alter_settings(old.settings, change))
        case DropKeyspace():
            dropped = _add_to_ranges(dropped, by_name.pop(change.keyspace).number)
    keyspaces = tuple(by_name[name] for name in sorted(by_name))
    return replace(layout, epoch=epoch, keyspaces=keyspaces, dropped=dropped)


def _add_to_ranges(ranges: tuple[tuple[int, int], ...], number: int) -> tuple[tuple[int, int], ...]:
    """Add a number to ascending (first, last) ranges, and merge the ranges that become adjacent."""
    merged: list[tuple[int, int]] = []
    for first, last in sorted((*ranges, (number, number))):
        if merged and merged[-1][1] + 1 == first:
            merged[-1] = (merged[-1][0], last)
        else:
            merged.append((first, last))
    return tuple(merged)


def check_layout_size(layout: Layout) -> Failure | None:
    """Return a failure if the encoded cluster metadata exceeds its size limit, or None."""
    size = len(topology_layout.encode(layout))
    if size <= limits.topology.LAYOUT_BYTES_MAX:
        return None
    groups = sum(k.settings.groups for k in layout.keyspaces)
    return _precondition(
        f"the layout would take {size} bytes for {groups} shard groups in total, but at most "
        f"{limits.topology.LAYOUT_BYTES_MAX} bytes are allowed. Choose fewer groups."
    )


def _alter_settings(settings: KeyspaceSettings, change: AlterKeyspace) -> KeyspaceSettings:
    level, ttl_ms, number = change.default_level, change.default_ttl_ms, change.redis_db
    return replace(
        settings,
        default_level=settings.default_level if level is None else level,
        default_ttl_ms=settings.default_ttl_ms if ttl_ms is None else ttl_ms,
        redis_db=settings.redis_db if isinstance(number, UnsetType) else number,
    )


def _validate_create(layout: Layout, settings: KeyspaceSettings) -> Failure | None:
    if (failure := check_settings(settings)) is not None:
        return failure
    if layout.keyspace(settings.name) is not None:
        return _precondition(f"keyspace {settings.name!r} already exists")
    return check_keyspace_count(layout) or _check_redis_db_free(
        layout, settings.name, settings.redis_db
    )


def check_settings(settings: KeyspaceSettings) -> Failure | None:
    """Return a failure if no cluster could have a keyspace with these settings, or None."""
    reason = (
        check_keyspace_name(settings.name)
        or _check_range("replicas", settings.replicas, 1, limits.topology.REPLICAS_MAX)
        or _check_groups(settings.groups)
        or _check_defaults(settings.default_ttl_ms, settings.redis_db)
        or _check_level(settings.mode, settings.default_level)
    )
    if reason is not None:
        return _invalid(reason)
    unsupported = UNSUPPORTED_MODES.get(settings.mode)
    if unsupported is not None:
        supported = " and ".join(mode.value for mode in Mode if mode not in UNSUPPORTED_MODES)
        return _precondition(
            f"mode is {settings.mode.value!r}: {unsupported} are not implemented yet; the "
            f"supported modes are {supported}"
        )
    return None


def check_keyspace_count(layout: Layout) -> Failure | None:
    """Return a failure if the cluster cannot have another keyspace, or None."""
    count = len(layout.keyspaces)
    if count >= limits.topology.KEYSPACES_MAX:
        return _precondition(
            f"the cluster already has {count} keyspaces, and at most "
            f"{limits.topology.KEYSPACES_MAX} are allowed"
        )
    return None


def _validate_alter(layout: Layout, change: AlterKeyspace) -> Failure | None:
    level, ttl_ms, number = change.default_level, change.default_ttl_ms, change.redis_db
    if level is None and ttl_ms is None and number is UNSET:
        return _invalid(
            "nothing to change: give default_level, default_ttl or redis_db (mode, replicas, "
            "groups and hash_tags cannot be changed after a keyspace is created)"
        )
    if isinstance(number, UnsetType):
        number = None
    elif change.keyspace == DEFAULT_KEYSPACE:
        return _precondition(
            f"redis_db of keyspace {DEFAULT_KEYSPACE!r} is always 0, the database that Redis "
            "clients use unless they select another"
        )
    keyspace = layout.keyspace(change.keyspace)
    assert keyspace is not None
    if keyspace.staging is not None:
        return _precondition(f"keyspace {change.keyspace!r} is being restored. Alter it later.")
    reason = _check_defaults(ttl_ms or 0, number) or _check_level(keyspace.settings.mode, level)
    return (
        _invalid(reason)
        if reason is not None
        else _check_redis_db_free(layout, change.keyspace, number)
    )


def check_keyspace_name(name: str) -> str | None:
    """Return an error message if `name` is not a valid keyspace name, or None."""
    size = len(name.encode(errors="surrogatepass"))
    if not 1 <= size <= limits.topology.KEYSPACE_NAME_BYTES_MAX:
        return f"name must have 1 to {limits.topology.KEYSPACE_NAME_BYTES_MAX} bytes, not {size}"
    if not _NAME.fullmatch(name):
        return (
            f"name is {name!r}, but it may contain only letters, digits, '.', '_' and '-', and "
            "must start with a letter or digit"
        )
    return None


def _check_groups(groups: int) -> str | None:
    if 1 <= groups <= limits.topology.GROUPS_MAX and groups & (groups - 1) == 0:
        return None
    return f"groups must be a power of two from 1 to {limits.topology.GROUPS_MAX}, not {groups}"


def _check_defaults(ttl_ms: int, number: int | None) -> str | None:
    reason = _check_range("default_ttl_ms", ttl_ms, 0, limits.api.TTL_MS_MAX)
    if reason is None and number is not None:
        reason = _check_range("redis_db", number, 1, limits.topology.REDIS_DB_MAX)
        if reason is not None and number == 0:
            reason += f"; 0 is reserved for keyspace {DEFAULT_KEYSPACE!r}"
    return reason


def _check_level(mode: Mode, level: ConsistencyLevel | None) -> str | None:
    """Return an error message if a keyspace of this mode cannot have this default level.

    A Raft keyspace accepts only `quorum`, because that is the value when no level is set.
    """
    if mode is not Mode.RAFT or level in (None, ConsistencyLevel.QUORUM):
        return None
    return f"default_level is {level.value!r}, but Raft keyspaces have no consistency levels"


def _check_redis_db_free(layout: Layout, name: str, number: int | None) -> Failure | None:
    owner = None if number is None else layout.redis_databases().get(number)
    if owner is None or owner == name:
        return None
    return _precondition(f"redis_db {number} is already used by keyspace {owner!r}")


def _check_range(name: str, value: int, minimum: int, maximum: int) -> str | None:
    return (
        None
        if minimum <= value <= maximum
        else f"{name} must be between {minimum} and {maximum}, not {value}"
    )


def _invalid(reason: str) -> Failure:
    return Failure(ErrorKind.INVALID, reason)


def _precondition(reason: str) -> Failure:
    return Failure(ErrorKind.PRECONDITION, f"nothing was done: {reason}")
