"""What came of commands and did not fit the answer, until the client asks for it again.

A value that a command removed is nowhere else: a group remembers few large ones for a retry, and
gRPC throws away an answer that is too large as a whole. So an answer shows as many as fit, and the
others stay here for some seconds, under their request ids. Leaderless keyspaces know no such ids:
there what was read makes room for what was replaced, since it can be read again.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from dynakv import limits
from dynakv.core.statemachine.sessions import HeldResults, shown_bytes
from dynakv.errors import Failure, Kind
from dynakv.node.messages import ClientReply, Found, Refused, Stored
from dynakv.node.messages.raft import Execute, Executed

LATER: Final = Failure(
    Kind.UNKNOWN,
    "it is done, but the values that it shows did not fit the answer: ask this node again, under"
    " the same request id",
)
_READ_AGAIN: Final = Failure(
    Kind.EXHAUSTED,
    "what was read did not fit the answer beside the values that were replaced: read it again",
)
_VALUES_BYTES_MAX: Final = limits.MESSAGE_BYTES_MAX - (1 << 20)  # stamps and the like take some
_ROOM_BYTES: Final = limits.REQUEST_BYTES_MAX  # as much as one batch may show; half of a message

Name = tuple[str, bytes, int, int]  # keyspace, first key, client and sequence of the request id


class Held:
    """The results that one door holds."""

    __slots__ = ("_results",)

    def __init__(self) -> None:
        """Begin with none."""
        self._results = HeldResults[Name, Executed]()

    def take(self, message: Execute, but: Sequence[int]) -> list[ClientReply]:
        """Return the answers to entries that are asked for again, but for some entries."""
        if not self._results:
            return []
        names = dict(enumerate(_names(message)))
        for entry in but:
            del names[entry]
        found = [(entry, self._results.take(name)) for entry, name in names.items()]
        return [Executed([i], one.results, one.leader) for i, one in found if one is not None]

    def fit(self, steps: Sequence[tuple[object, list[ClientReply]]]) -> None:
        """Cut the answers to the steps of one request to what fits one message."""
        _cut_reads([parts for _, parts in steps])
        left = _ROOM_BYTES - sum(_bytes_beside(part) for _, parts in steps for part in parts)
        for message, parts in steps:
            if isinstance(message, Execute):
                left = self._cut(_names(message), parts, left)

    def _cut(self, names: list[Name], parts: list[ClientReply], left: int) -> int:
        """Cut the answer to one step to what is left of the room; return what is left then."""
        late: list[int] = []
        for place, part in enumerate(parts):
            if not isinstance(part, Executed):
                continue
            shown = Executed([], [], part.leader)
            for entry, results in zip(part.entries, part.results, strict=True):
                size = sum(map(shown_bytes, results))
                has_id = bool(names[entry][2])
                if size and size > left < _ROOM_BYTES and has_id:
                    late.append(entry)
                    one = Executed([entry], [results], part.leader)
                    self._results.hold(names[entry], one, size)
                else:
                    left -= size
                    shown.entries.append(entry)
                    shown.results.append(results)
            parts[place] = shown
        if late:
            parts.append(Refused(late, LATER))
            held, loop = self._results, asyncio.get_running_loop()
            loop.call_later(limits.RAFT_HELD_MS / 1000, held.forget, held.last)
        return left


def _cut_reads(answers: Sequence[list[ClientReply]]) -> None:
    """Refuse reads that would not fit beside what was replaced, if anything was."""
    replaced = sum(_bytes_beside(p) for parts in answers for p in parts if isinstance(p, Stored))
    left = _VALUES_BYTES_MAX - replaced
    for parts in answers if replaced else ():
        for place, part in enumerate(parts):
            if isinstance(part, Found):
                size = _bytes_beside(part)
                if size > left:
                    parts[place] = Refused(part.entries, _READ_AGAIN)
                else:
                    left -= size


def _names(message: Execute) -> list[Name]:
    """Return what its entries are held under; without a request id the client is 0."""
    count = len(message.batches)
    clients, sequences = message.clients or [0] * count, message.sequences or [0] * count
    keys = [batch[0].key if batch else b"" for batch in message.batches]
    return [(message.keyspace, *name) for name in zip(keys, clients, sequences, strict=True)]


def _bytes_beside(part: ClientReply) -> int:
    """Return how many bytes of values a part has that is not cut."""
    records = part.records if isinstance(part, Found) else ()
    if isinstance(part, Stored):
        records = part.previous or ()
    return sum(len(record.value or b"") for record in records if record is not None)
