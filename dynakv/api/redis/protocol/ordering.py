"""Which earlier commands of its connection a command must wait for, because of its keys.

A command waits for an earlier unanswered write of its key, and a write also for earlier unanswered
reads. What came before a write need not be kept: whoever waits for the write waits for that, too.
Nothing is removed when a reply comes: an answered slot is recognised as such, and all is forgotten
whenever nothing is unanswered, which costs a tenth of keeping the books per reply.

Commands that wait until earlier ones of their connection are answered (`api/redis/protocol/ordering.py`).

They keep their requests in memory. A thousand of them would hold gigabytes where a client writes
one key again and again, so their bytes are counted.
"""

from collections import defaultdict
from collections.abc import Sequence
from sys import getsizeof

from msgspec import Struct

from dynakv import limits
from dynakv.api.redis.protocol.batching import Column, Scope, Slot
from dynakv.api.redis.protocol.command import Command
from dynakv.api.redis.protocol.parser import Request

_REMEMBERED_MAX = 4 * limits.RESP_UNANSWERED_MAX  # beyond it the answered ones are dropped


class KeyOrder:
    """The keys of one keyspace that unanswered commands of one connection name."""

    __slots__ = ("_earlier", "_earlier_reads", "_reads", "_remembered_max", "_writes")

    def __init__(self) -> None:
        """Begin with none."""
        self._writes: dict[bytes, Slot] = {}  # the latest of each key
        self._reads: dict[bytes, Slot] = {}  # the latest since then
        # Those that were unanswered when a later read took their place, and how many at most.
        self._earlier: defaultdict[bytes, list[Slot]] = defaultdict(list)
        self._earlier_reads = 0
        self._remembered_max = _REMEMBERED_MAX

    def writing(self, slot: Slot, keys: Sequence[bytes], joins: Column | None) -> list[Slot]:
        """Return what a write must wait for.

        A write that would become the next entry of the column `joins` need not wait for a write
        that is an earlier entry of it.
        """
        blockers: list[Slot] = []
        for key in keys:
            write = self._writes.get(key)
            if (
                write is not None
                and write.reply is None
                and write is not slot
                and (joins is None or write.column is not joins)
            ):
                blockers.append(write)
            self._writes[key] = slot
            read = self._reads.pop(key, None)
            if read is not None and read.reply is None:
                blockers.append(read)
            if self._earlier:
                blockers += [read for read in self._earlier.pop(key, ()) if read.reply is None]
        return blockers

    def reading(self, slot: Slot, keys: Sequence[bytes]) -> list[Slot]:
        """Return what a read must wait for."""
        blockers: list[Slot] = []
        for key in keys:
            write = self._writes.get(key)
            if write is not None and write.reply is None:
                blockers.append(write)
            read = self._reads.get(key)
            if read is not None and read.reply is None and read is not slot:
                self._earlier[key].append(read)
                self._earlier_reads += 1
            self._reads[key] = slot
        return blockers

    def forget_all(self) -> None:
        """Take note that nothing is unanswered."""
        self._writes.clear()
        self._reads.clear()
        self._earlier.clear()
        self._earlier_reads = 0
        self._remembered_max = _REMEMBERED_MAX

    def prune(self) -> None:
        """Keep the books bounded on a connection that always has something unanswered."""
        if self._remembered() <= self._remembered_max:
            return
        for latest in (self._writes, self._reads):
            for key in [key for key, slot in latest.items() if slot.reply is not None]:
                del latest[key]
        for key, reads in [*self._earlier.items()]:
            reads[:] = [read for read in reads if read.reply is None]
            if not reads:
                del self._earlier[key]
        self._earlier_reads = sum(map(len, self._earlier.values()))
        # Twice what is left: else many unanswered keys would be gone through with each reply.
        self._remembered_max = max(_REMEMBERED_MAX, 2 * self._remembered())

    def _remembered(self) -> int:
        return len(self._writes) + len(self._reads) + self._earlier_reads


class Waiting(Struct):
    """A command that may not run before its blockers are answered."""

    command: Command
    scope: Scope
    request: Request
    slot: Slot
    blockers: list[Slot]
    size: int = 0  # bytes that it holds in memory; its arguments are added once it waits


class WaitingCommands:
    """Those of one connection, in their order."""

    __slots__ = ("_bytes", "_commands")

    def __init__(self) -> None:
        """Begin with none."""
        self._commands: list[Waiting] = []
        self._bytes = 0

    def __len__(self) -> int:
        """Return how many there are."""
        return len(self._commands)

    def add(self, one: Waiting) -> bool:
        """Let a command wait; return whether memory has room for more to wait beside it."""
        # Keys that one earlier command named have the same blocker.
        one.blockers = list({id(blocker): blocker for blocker in one.blockers}.values())
        one.size += sum(map(getsizeof, one.request))
        self._commands.append(one)
        self._bytes += one.size
        return self._bytes < limits.RESP_WAITING_BYTES_MAX

    def take_ready(self) -> list[Waiting]:
        """Take out the commands whose blockers are all answered by now."""
        ready: list[Waiting] = []
        waiting: list[Waiting] = []
        for one in self._commands:
            one.blockers = [blocker for blocker in one.blockers if blocker.reply is None]
            if one.blockers:
                waiting.append(one)
            else:
                ready.append(one)
                self._bytes -= one.size
        self._commands = waiting
        return ready

    def clear(self) -> None:
        """Forget them all."""
        self._commands.clear()
        self._bytes = 0
