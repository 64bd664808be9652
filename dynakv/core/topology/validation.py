"""Verify a layout that was loaded from disk or sent by another process, before it is used.

A node relies on the invariants of a layout without testing them again. A stored layout that breaks
one of them would stop the node, and would stop it again after every restart. The digest shows that
a layout is unchanged since its creation. No check can show that the meta group really committed it.
"""

from collections.abc import Iterable
from itertools import pairwise

from msgspec import DecodeError

from dynakv import limits
from dynakv.core.address import parse_address
from dynakv.core.topology.layout import (
    STAGING_PREFIX,
    Keyspace,
    Layout,
    Member,
    Mode,
    NodeId,
    decode,
)


def decode_verified(raw: bytes) -> Layout:
    """Decode a layout, and verify its digest and the invariants that need no earlier layout.

    Raises:
        msgspec.DecodeError: The layout fails a check. The message says which one.
    """
    layout = decode(raw)
    defect = find_layout_defect(layout, layout)
    if defect is not None:
        raise DecodeError(defect)
    return layout


def find_layout_defect(layout: Layout, current: Layout) -> str | None:
    """Return an invariant that `layout` breaks as a successor of `current`, or None.

    Any number of epochs may lie between the two layouts.
    """
    if not 1 <= layout.epoch < 1 << 63:
        return f"epoch {layout.epoch} is out of range"
    if layout.cluster_version < current.cluster_version:
        return (
            f"the cluster version has decreased from {current.cluster_version} to"
            f" {layout.cluster_version}"
        )
    return (
        _check_members(layout)
        or _check_keyspaces(layout, current)
        or _check_drops(layout, current)
        or _check_change(layout)
    )


def _check_members(layout: Layout) -> str | None:
    if not _is_ascending(member.node_id for member in layout.members) or not layout.members:
        return "the members are missing, repeated or not sorted"
    for member in layout.members:
        if not _is_valid_member(member):
            return f"member {member.node_id!r} has an invalid ID, address or weight"
    return None


def _check_keyspaces(layout: Layout, current: Layout) -> str | None:
    by_id = {keyspace.keyspace_id: keyspace for keyspace in layout.all_keyspaces}
    names = (keyspace.settings.name for keyspace in layout.keyspaces)
    if len(by_id) != len(layout.all_keyspaces) or not _is_ascending(names):
        return "the keyspaces are repeated or not sorted"
    if (layout.meta.settings.mode, layout.meta.settings.groups) != (Mode.RAFT, 1):
        return "the meta group is not a single Raft group"
    node_ids = {member.node_id for member in layout.members}
    for keyspace in layout.all_keyspaces:
        if not (_has_valid_numbers(keyspace, layout.epoch) and _is_placed_on(keyspace, node_ids)):
            return f"keyspace {keyspace.settings.name!r} has invalid settings or replicas"
        if (keyspace.staging is not None) != keyspace.settings.name.startswith(STAGING_PREFIX):
            return f"the name of keyspace {keyspace.settings.name!r} contradicts its restore state"
    for old in current.all_keyspaces:
        if _fixed_settings(by_id.get(old.keyspace_id, old)) != _fixed_settings(old):
            return (
                f"keyspace {old.settings.name!r} has changed its mode, groups, hash tags or number"
            )
    return None


def _check_drops(layout: Layout, current: Layout) -> str | None:
    existing = {keyspace.keyspace_id for keyspace in layout.all_keyspaces}
    for keyspace in (*current.all_keyspaces, *layout.all_keyspaces):
        name = keyspace.settings.name
        is_dropped = layout.has_dropped(keyspace.keyspace_id, keyspace.number)
        if keyspace.keyspace_id not in existing and not is_dropped:
            return f"keyspace {name!r} is missing, but the layout does not record a drop"
        if keyspace.keyspace_id in existing and is_dropped:
            return f"keyspace {name!r} exists, but the layout records a drop"
    return None


def _check_change(layout: Layout) -> str | None:
    by_id = {keyspace.keyspace_id: keyspace for keyspace in layout.all_keyspaces}
    for destination in layout.change.destinations if layout.change else ():
        moving, groups = by_id.get(destination.keyspace_id), destination.groups
        is_parallel = len(groups) == len(destination.replicas) == len(destination.original_replicas)
        if not is_parallel or (moving is not None and not _has_groups(moving, groups)):
            return "the ring change names shard groups that do not exist"
    return None


def _is_ascending(names: Iterable[str]) -> bool:
    return all(first < second for first, second in pairwise(names))


def _is_valid_member(member: Member) -> bool:
    try:
        parse_address(member.address)
    except ValueError:
        return False
    return bool(member.node_id) and 0 <= member.weight <= limits.topology.WEIGHT_MAX


def _has_valid_numbers(keyspace: Keyspace, epoch: int) -> bool:
    settings, n = keyspace.settings, keyspace.n
    return (
        0 <= keyspace.keyspace_id < 1 << 64
        and 1 <= settings.groups <= limits.topology.GROUPS_MAX
        and settings.groups.bit_count() == 1
        and 1 <= settings.replicas <= limits.topology.REPLICAS_MAX
        and 0 <= settings.default_ttl_ms <= limits.api.TTL_MS_MAX
        and 0 <= (settings.redis_db or 0) <= limits.topology.REDIS_DB_MAX
        and 1 <= n <= limits.topology.REPLICAS_MAX
        and 1 <= keyspace.read_quorum <= n
        and 1 <= keyspace.write_quorum <= n
        and keyspace.read_quorum + keyspace.write_quorum > n
        and 0 <= keyspace.oldest_accepted_epoch <= keyspace.epoch <= epoch
    )


def _is_placed_on(keyspace: Keyspace, node_ids: set[NodeId]) -> bool:
    groups = keyspace.settings.groups
    return (
        len(keyspace.placement) == groups
        and len(keyspace.initial_members) in (0, groups)
        and all(
            replicas and len(node_ids.intersection(replicas)) == len(replicas)
            for replicas in keyspace.placement
        )
        and _has_groups(keyspace, (transition.group for transition in keyspace.transitions))
    )


def _has_groups(keyspace: Keyspace, groups: Iterable[int]) -> bool:
    return all(0 <= group < keyspace.settings.groups for group in groups)


def _fixed_settings(keyspace: Keyspace) -> tuple[Mode, int, bool, int]:
    settings = keyspace.settings
    return settings.mode, settings.groups, settings.hash_tags, keyspace.number
