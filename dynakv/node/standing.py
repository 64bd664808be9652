"""Under which floors a replica shows what it holds, and what it does not (`core/gc_watermark.py`).

That is the floor of the group, but for groups on the move. Who is on its way to a group may hold
what was deleted long ago, and lacks what was not copied yet: it stands under no floor. Where the
replicas that are left of a group merge what they hold (`core/topology/unsafe_recovery.py`), each may lack what another
one has, and only what is absent stands under none.
"""

from collections.abc import Iterable, Sequence

from dynakv.node.context import Context
from dynakv.node.placement import Placement


def floors_of(ctx: Context, placement: Placement, keys: list[bytes]) -> list[int] | None:
    """Return the floor under which a row of each key is shown; None where all are 0."""
    if not ctx.cuts.any_floor(placement.keyspace_id):
        return None
    groups = placement.groups_of(keys)
    floors = ctx.cuts.floors_of(placement.keyspace_id, groups)
    if floors is None or not placement.moves:
        return floors
    return _unless_all_0(
        0 if placement.comes(group, ctx.node_id) else floor
        for group, floor in zip(groups, floors, strict=True)
    )


def with_absent(
    placement: Placement, keys: list[bytes], rows: Sequence[object], floors: list[int] | None
) -> list[int] | None:
    """Return `floors_of` the keys with what goes for the rows that are None; None: all are 0."""
    if floors is None or not placement.moves:
        return floors
    groups = placement.groups_of(keys)
    return _unless_all_0(
        0 if row is None and placement.merges(group) else floor
        for group, row, floor in zip(groups, rows, floors, strict=True)
    )


def floors_of_groups(ctx: Context, placement: Placement, groups: list[int]) -> list[int] | None:
    """Return the floor that goes for all of each group, shown or not; None where all are 0."""
    floors = ctx.cuts.floors_of(placement.keyspace_id, groups)
    if floors is None or not placement.moves:
        return floors
    return _unless_all_0(
        0 if placement.comes(group, ctx.node_id) or placement.merges(group) else floor
        for group, floor in zip(groups, floors, strict=True)
    )


def _unless_all_0(floors: Iterable[int]) -> list[int] | None:
    listed = list(floors)
    return listed if any(listed) else None
