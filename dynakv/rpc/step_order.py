"""Which steps of a pipeline run side by side, which wait, and which must not run any more.

A step waits for earlier ones where their order could be seen. If one of them failed, the caller may
ask for it again. Stamps put a repeated write into its old place; in Raft keyspaces there are none,
and what was done under a request id is not done anew: a repeated command would come behind a later
one that is done. So a command with a key of an earlier failure is held back, and the caller repeats
both in order.
"""

from collections.abc import Iterable

from msgspec.structs import asdict, replace

from dynakv.errors import UsageError
from dynakv.node.messages import ClientReply, Expire, Get, Put, Refused
from dynakv.node.messages.raft import Execute

StepMessage = Put | Get | Expire | Execute


def keys_of(message: StepMessage) -> list[bytes]:
    """Return the keys of all entries."""
    if isinstance(message, Execute):
        return [operation.key for batch in message.batches for operation in batch]
    return message.keys


class Seen:
    """The keys of the steps that run side by side."""

    __slots__ = ("_read", "_written")

    def __init__(self) -> None:
        """Begin with none."""
        self._read: set[bytes] = set()
        self._written: set[bytes] = set()

    def conflicts(self, message: StepMessage, keys: list[bytes]) -> bool:
        """Say whether the message's order against those steps can be seen."""
        if not self._written.isdisjoint(keys):
            return True
        return not isinstance(message, Get) and not self._read.isdisjoint(keys)

    def add(self, message: StepMessage, keys: list[bytes]) -> None:
        """Take note that this step runs as well."""
        (self._read if isinstance(message, Get) else self._written).update(keys)


class Failed:
    """The keys of entries that failed and may be asked for again."""

    __slots__ = ("_keys",)

    def __init__(self) -> None:
        """Begin with none."""
        self._keys: set[bytes] = set()

    def note(self, message: StepMessage, parts: Iterable[ClientReply]) -> None:
        """Take note of what became of a step. What can never succeed is not asked for again."""
        for part in parts:
            if isinstance(part, Refused) and not isinstance(part.failure.error(), UsageError):
                self._keys.update(keys_of(only(message, part.entries)))

    def holds_back(self, message: StepMessage) -> list[int]:
        """Return the entries that must not run; nothing may run before them either."""
        held: list[int] = []
        if self._keys and isinstance(message, Execute):
            for entry, batch in enumerate(message.batches):
                keys = [operation.key for operation in batch]
                if not self._keys.isdisjoint(keys):
                    self._keys.update(keys)
                    held.append(entry)
        return held


def only(message: StepMessage, entries: list[int]) -> StepMessage:
    """Return the message with these entries alone: all its lists are parallel."""
    columns = {
        name: [column[entry] for entry in entries]
        for name, column in asdict(message).items()
        if isinstance(column, list)
    }
    return replace(message, **columns)
