"""A fault that pauses a coordinator while it is sending a write to the replicas.

The pause begins in the middle of an iteration of the node's event loop, between two of its effects
(actions such as sending a message). The coordinator has assigned timestamps to a client's write and
may have sent it to some replicas. The process then stops for longer than the GC grace period.

If the coordinator is not a replica of the key, tombstone GC can complete without it. The remaining
copies of the write then arrive with timestamps for which tombstones may already have been purged.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from dynakv.core.store.operations import MergeRecords
from dynakv.node.messages.effects import Effect, SendRequest
from dynakv.node.messages.replica import ReplicaWriteRequest


class MidIterationPause(NamedTuple):
    """A planned process pause that begins while a coordinator is sending a write to replicas."""

    writes_before: int  # number of replica writes that are sent before the pause
    span_us: int
    only_if_not_replica: bool  # pause only in an iteration in which the node writes nothing locally


def count_effects_before_pause(effects: Sequence[Effect], pause: MidIterationPause) -> int | None:
    """Return how many of a node's pending actions (effects) to execute before it pauses.

    Return None if the pause must wait for a later iteration of the event loop, for example because
    these effects send no client write to a replica.
    """
    positions = [i for i, effect in enumerate(effects) if _as_client_write(effect) is not None]
    writes_locally = any(
        isinstance(e, SendRequest) and isinstance(e.message, MergeRecords) for e in effects
    )
    if not positions or (writes_locally and pause.only_if_not_replica):
        return None
    return positions[min(pause.writes_before, len(positions) - 1)]


def client_writes_in(effects: Sequence[Effect]) -> Iterator[ReplicaWriteRequest]:
    """Yield the client writes that a node's pending actions (effects) send to replicas."""
    return (write for write in map(_as_client_write, effects) if write is not None)


def _as_client_write(effect: Effect) -> ReplicaWriteRequest | None:
    """Return the replica write that an effect sends, or None if it is a repair or no write."""
    message = effect.message if isinstance(effect, SendRequest) else None
    return (
        message if isinstance(message, ReplicaWriteRequest) and message.watermarks is None else None
    )
