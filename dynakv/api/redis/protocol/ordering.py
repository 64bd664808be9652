"""Ordering of the pipelined commands of one connection that use the same keys.

A command waits for an earlier unanswered write of one of its keys. A write also waits for earlier
unanswered reads. `KeyOrder` finds these earlier commands, called blockers, and `WaitingCommands`
holds a command until all its blockers have been answered. `connection.py` uses both.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from sys import getsizeof

from dynakv import limits
from dynakv.api.redis.protocol.batching import Batch, ReplySlot
from dynakv.api.redis.protocol.command import WaitingCommand

# `KeyOrder.prune` removes the answered commands when it tracks more entries than this.
_TRACKED_MAX = 4 * limits.redis.UNANSWERED_MAX


class KeyOrder:
    """Tracks which unanswered commands of one connection use which keys of one keyspace.

    Commands before the latest write of a key need not be tracked, because a command that waits for
    that write also waits for them indirectly.

    Nothing is removed when a reply arrives. Instead, a command that has a reply is ignored, and
    everything is cleared whenever the connection has no unanswered commands. This is ten times
    cheaper than updating the maps after each reply.
    """

    __slots__ = ("_earlier", "_earlier_count", "_reads", "_tracked_max", "_writes")

    def __init__(self) -> None:
        """Start without tracked commands."""
        self._writes: dict[bytes, ReplySlot] = {}  # the latest write of each key
        self._reads: dict[bytes, ReplySlot] = {}  # the latest read after that write
        # Reads that were still unanswered when a later read replaced them in `_reads`, and an upper
        # bound on their number.
        self._earlier: defaultdict[bytes, list[ReplySlot]] = defaultdict(list)
        self._earlier_count = 0
        self._tracked_max = _TRACKED_MAX

    def add_write(
        self, slot: ReplySlot, keys: Sequence[bytes], joined_batch: Batch | None
    ) -> list[ReplySlot]:
        """Record a write, and return the reply slots of the commands that it must wait for.

        `joined_batch` is the batch that the write would be appended to, if it is a plain SET. The
        write does not have to wait for earlier writes in that same batch.
        """
        blockers: list[ReplySlot] = []
        for key in keys:
            write = self._writes.get(key)
            if (
                write is not None
                and write.reply is None
                and write is not slot
                and (joined_batch is None or write.batch is not joined_batch)
            ):
                blockers.append(write)
            self._writes[key] = slot
            read = self._reads.pop(key, None)
            if read is not None and read.reply is None:
                blockers.append(read)
            if self._earlier:
                blockers += [read for read in self._earlier.pop(key, ()) if read.reply is None]
        return blockers

    def add_read(self, slot: ReplySlot, keys: Sequence[bytes]) -> list[ReplySlot]:
        """Record a read, and return the reply slots of the earlier writes that it must wait for."""
        blockers: list[ReplySlot] = []
        for key in keys:
            write = self._writes.get(key)
            if write is not None and write.reply is None:
                blockers.append(write)
            read = self._reads.get(key)
            if read is not None and read.reply is None and read is not slot:
                self._earlier[key].append(read)
                self._earlier_count += 1
            self._reads[key] = slot
        return blockers

    def clear(self) -> None:
        """Stop tracking all commands. Call this when the connection has no unanswered ones."""
        self._writes.clear()
        self._reads.clear()
        self._earlier.clear()
        self._earlier_count = 0
        self._tracked_max = _TRACKED_MAX

    def prune(self) -> None:
        """Remove answered commands if too many have accumulated.

        This bounds the memory of a connection that always has an unanswered command and is
        therefore never cleared.
        """
        if self._tracked_count() <= self._tracked_max:
            return
        for latest in (self._writes, self._reads):
            for key in [key for key, slot in latest.items() if slot.reply is not None]:
                del latest[key]
        for key, reads in [*self._earlier.items()]:
            reads[:] = [read for read in reads if read.reply is None]
            if not reads:
                del self._earlier[key]
        self._earlier_count = sum(map(len, self._earlier.values()))
        # Set the threshold to twice the remaining size. Otherwise a connection with many unanswered
        # keys would scan all of them after every reply.
        self._tracked_max = max(_TRACKED_MAX, 2 * self._tracked_count())

    def _tracked_count(self) -> int:
        return len(self._writes) + len(self._reads) + self._earlier_count


class WaitingCommands:
    """The commands of one connection that wait for earlier ones on the same keys, in order.

    A blocked command keeps its request in memory. If a client writes large values to one key
    repeatedly, a thousand such commands could occupy gigabytes, so their total size is tracked.
    """

    __slots__ = ("_bytes", "_commands")

    def __init__(self) -> None:
        """Create an empty list."""
        self._commands: list[WaitingCommand] = []
        self._bytes = 0

    def __len__(self) -> int:
        """Return the number of waiting commands."""
        return len(self._commands)

    def add(self, command: WaitingCommand) -> bool:
        """Add a command. Return False if the memory limit has now been reached."""
        # Remove duplicates, which arise if an earlier command shares several keys with this one.
        command.blockers = list({id(blocker): blocker for blocker in command.blockers}.values())
        command.size_bytes += sum(map(getsizeof, command.request))
        self._commands.append(command)
        self._bytes += command.size_bytes
        return self._bytes < limits.redis.WAITING_BYTES_MAX

    def successors(self, slot: ReplySlot) -> Iterator[WaitingCommand]:
        """Yield the chain of commands after `slot`, in which each waits only for the one before."""
        for command in self._commands:
            blockers = [blocker for blocker in command.blockers if blocker.reply is None]
            if len(blockers) == 1 and blockers[0] is slot:
                yield command
                slot = command.slot

    def take_ready(self) -> list[WaitingCommand]:
        """Remove the commands that no longer wait for any earlier command.

        Return those that still have to run. A script already has its reply if it has shared the
        commit of an earlier script.
        """
        ready: list[WaitingCommand] = []
        waiting: list[WaitingCommand] = []
        for command in self._commands:
            command.blockers = [blocker for blocker in command.blockers if blocker.reply is None]
            if command.blockers:
                waiting.append(command)
            else:
                ready.append(command)
                self._bytes -= command.size_bytes
        self._commands = waiting
        return [command for command in ready if command.slot.reply is None]

    def clear(self) -> None:
        """Discard all waiting commands."""
        self._commands.clear()
        self._bytes = 0
