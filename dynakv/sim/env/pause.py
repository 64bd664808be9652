"""Pause."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from dynakv.core.store.operations import MergeRecords
from dynakv.node.messages.effects import Effect, SendRequest
from dynakv.node.messages.replica import ReplicaWriteRequest


class MidIterationPause(NamedTuple):
    """What a pause waits for, and how long it lasts."""

    writes_before: int  # of clients' records that still leave, of those in the turn
    span_us: int
    only_if_not_replica: bool  # only in a turn in which this node saves nothing itself


def count_effects_before_pause(effects: Sequence[Effect], pause: MidIterationPause) -> int | None:
    """Return how many effects of a turn leave before the pause; None: it waits for another turn."""
    positions = [i for i, effect in enumerate(effects) if _as_client_write(effect) is not None]
    writes_locally = any(
        isinstance(e, SendRequest) and isinstance(e.message, MergeRecords) for e in effects
    )
    if not positions or (writes_locally and pause.only_if_not_replica):
        return None
    return positions[min(pause.writes_before, len(positions) - 1)]


def client_writes_in(effects: Sequence[Effect]) -> Iterator[ReplicaWriteRequest]:
    """Yield what clients wrote, of what is left of a turn."""
    return (write for write in map(_as_client_write, effects) if write is not None)


def _as_client_write(effect: Effect) -> ReplicaWriteRequest | None:
    """Return the Save that an effect sends, unless it vouches for what it read from a replica."""
    message = effect.message if isinstance(effect, SendRequest) else None
    return (
        message if isinstance(message, ReplicaWriteRequest) and message.watermarks is None else None
    )
