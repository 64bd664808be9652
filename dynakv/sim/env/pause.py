"""A process pause in the middle of an iteration, between two of the node's effects.

The coordinator has assigned timestamps to a client's write and may have sent it to some replicas.
The process then stops for longer than the GC grace period. If the coordinator is not a replica of
the key, tombstone GC can complete without it, so the remaining copies of the write arrive below the
GC watermark.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from dynakv.core.store.operations import MergeRecords
from dynakv.node.messages.effects import Effect, SendRequest
from dynakv.node.messages.replica import ReplicaWriteRequest


class MidIterationPause(NamedTuple):
    """A planned pause: the point of an iteration at which it begins, and its duration."""

    writes_before: int  # number of replica writes that are sent before the pause
    span_us: int
    only_if_not_replica: bool  # pause only in an iteration in which the node writes nothing locally


def count_effects_before_pause(effects: Sequence[Effect], pause: MidIterationPause) -> int | None:
    """Return the number of effects to execute before the pause, or None to skip this iteration."""
    positions = [i for i, effect in enumerate(effects) if _as_client_write(effect) is not None]
    writes_locally = any(
        isinstance(e, SendRequest) and isinstance(e.message, MergeRecords) for e in effects
    )
    if not positions or (writes_locally and pause.only_if_not_replica):
        return None
    return positions[min(pause.writes_before, len(positions) - 1)]


def client_writes_in(effects: Sequence[Effect]) -> Iterator[ReplicaWriteRequest]:
    """Yield the replica write requests among the effects that carry client writes."""
    return (write for write in map(_as_client_write, effects) if write is not None)


def _as_client_write(effect: Effect) -> ReplicaWriteRequest | None:
    """Return the replica write that an effect sends, or None if it is a repair or no write."""
    message = effect.message if isinstance(effect, SendRequest) else None
    return (
        message if isinstance(message, ReplicaWriteRequest) and message.watermarks is None else None
    )
