"""What the clients of one turn want of a Raft keyspace, put together: one errand for each group.

What a group is asked costs mostly what its messages cost, however many commands or keys are in
them. So messages of one turn that share kind and deadline are one operation, as in leaderless mode
(`put.py`, `get.py`); each caller is still answered for itself, as its groups decide.

Small plain puts that follow each other in a group and have no request id from their client are a
*bundle*: one command under one id. None of them can fail, so none is the worse for the others, and
what is paid per command (its id, its session, who waits for it) is paid once.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, cast

from dynakv import limits
from dynakv.core.hlc import reading
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import Command, Operation, Put, Result, blind
from dynakv.errors import Failure
from dynakv.node.callers import Callers
from dynakv.node.context import Context
from dynakv.node.messages import Expired, Found, Refused, Stored
from dynakv.node.placement import Placement
from dynakv.node.raft_errands import CommandErrand, ReadErrand
from dynakv.node.raft_group import Where
from dynakv.node.raft_messages import Executed, Verdict
from dynakv.node.raft_reads import RaftReads
from dynakv.node.raft_router import Router
from dynakv.node.request_ids import RequestIds

# Client, sequence, settled below, issued at, and whether no earlier attempt can have been done.
RequestId = tuple[int, int, int, int, bool]
# Makes the answer to entries of what their commands came to, and who leads.
Part = Callable[[list[int], list[tuple[Result, ...]], str], Stored | Expired | Executed | Refused]

_NO_ID: Final = (0, 0, 0, 0, True)


class CommandBatch:
    """Batches of operations, each of which is a command or a part of a bundle."""

    __slots__ = (
        "_batches",
        "_callers",
        "_commands",
        "_ctx",
        "_deadline_ms",
        "_given",
        "_ids",
        "_part",
        "_placement",
        "_previous",
        "_router",
        "size_bytes",
    )

    def __init__(
        self,
        ctx: Context,
        router: Router,
        ids: RequestIds,
        placement: Placement,
        deadline_ms: int,
        part: Part,
        *,
        previous: bool,
    ) -> None:
        """Begin without any; `part` makes every answer."""
        self._ctx = ctx
        self._router = router
        self._ids = ids
        self._placement = placement
        self._deadline_ms = deadline_ms
        self._part = part
        self._previous = previous
        self._callers = Callers(ctx)
        self._batches: list[tuple[Operation, ...]] = []
        self._given: list[RequestId] = []  # parallel
        # By its first entry: each command, and all the entries that it does.
        self._commands: dict[int, tuple[Command, list[int]]] = {}
        self.size_bytes = 0

    @property
    def size(self) -> int:
        """How many batches there are."""
        return len(self._batches)

    def add(
        self, call: int, batches: list[tuple[Operation, ...]], given: list[RequestId] | None
    ) -> None:
        """Append the batches of one call; those without a request id get one."""
        self._callers.add(call, len(batches))
        self._batches += batches
        self._given += given or [_NO_ID] * len(batches)

    def start(self) -> None:
        """Give each group its commands."""
        placement = self._placement
        for group, bundles in self._bundles().items():
            where = (placement.keyspace_id, group)
            ahead_ms = self._router.ahead_ms(where)
            some = {entries[0]: self._command(entries, ahead_ms) for entries in bundles}
            ran = partial(self._ran, where)
            deadline_ms, failed = self._deadline_ms, self._failed
            self._router.go(
                CommandErrand(self._ctx, placement, group, deadline_ms, some, ran, failed)
            )

    def _bundles(self) -> dict[int, list[list[int]]]:
        """Return for each group the entries of each of its commands, all in their order."""
        by_group: dict[int, list[list[int]]] = {}
        growing: dict[int, list[int]] = {}  # the last command of a group, if more may join it
        groups = self._placement.groups_of([batch[0].key for batch in self._batches])
        for entry, group in enumerate(groups):
            joins = not (self._previous or self._given[entry][0]) and _plain(self._batches[entry])
            entries = growing.pop(group, None)
            if entries is None or not joins:
                entries = []
                by_group.setdefault(group, []).append(entries)
            entries.append(entry)
            if joins and len(entries) < limits.RAFT_BUNDLE_PUTS_MAX:
                growing[group] = entries
        return by_group

    def _command(self, entries: list[int], ahead_ms: int) -> Command:
        """Make the command that does these entries; `ahead_ms` as `Router.ahead_ms` says."""
        now_ms = self._ctx.believed_ms()
        client, sequence, settled, issued_ms, first = self._given[entries[0]]
        if not client:
            client, sequence, settled = self._ids.take()
            issued_ms, first = now_ms, True
        if first and ahead_ms:
            issued_ms = max(issued_ms, ahead_ms)
        operations = tuple([one for entry in entries for one in self._batches[entry]])
        time = reading(now_ms)  # the leader's clock may be in doubt, this one is not
        command = Command(time, 0, operations, client, sequence, settled, issued_ms, self._previous)
        self._commands[entries[0]] = command, entries
        return command

    def _ran(self, where: Where, firsts: list[int], results: list[tuple[Result, ...]]) -> None:
        leader = self._router.leader(where)
        found: dict[int, tuple[Result, ...]] = {}
        for first, outcome in zip(firsts, results, strict=True):
            entries = self._settle(first)
            each = [outcome] if len(entries) == 1 else [(result,) for result in outcome]
            found.update(zip(entries, each, strict=True))

        def reply(own: list[int], mine: list[int]) -> Stored | Expired | Executed | Refused:
            return self._part(own, [found[entry] for entry in mine], leader)

        self._callers.answer(sorted(found), reply)

    def _failed(self, firsts: list[int], failure: Failure, leader: str) -> None:
        entries = [entry for first in firsts for entry in self._settle(first)]
        self._callers.refuse(sorted(entries), failure, leader)

    def _settle(self, first: int) -> list[int]:
        """Take note that nobody waits for a command any more; return its entries."""
        command, entries = self._commands.pop(first)
        self._ids.settle(command.client, command.sequence)
        return entries


def _plain(batch: tuple[Operation, ...]) -> bool:
    """Say whether a batch is one blind write of a small value."""
    if len(batch) > 1 or not blind(batch[0]):
        return False
    return len(cast("Put", batch[0]).value) <= limits.RAFT_BUNDLE_VALUE_BYTES_MAX


class ReadBatch:
    """Keys to read: linearizable, or as old as `max_age_ms` where that is not 0."""

    __slots__ = (
        "_callers",
        "_deadline_ms",
        "_keys",
        "_max_age_ms",
        "_placement",
        "_reads",
        "_router",
    )

    def __init__(
        self,
        ctx: Context,
        router: Router,
        reads: RaftReads,
        placement: Placement,
        deadline_ms: int,
        max_age_ms: int,
    ) -> None:
        """Begin without any."""
        self._router = router
        self._reads = reads
        self._placement = placement
        self._deadline_ms = deadline_ms
        self._max_age_ms = max_age_ms
        self._callers = Callers(ctx)
        self._keys: list[bytes] = []

    @property
    def size(self) -> int:
        """How many keys there are."""
        return len(self._keys)

    def add(self, call: int, keys: list[bytes]) -> None:
        """Append the keys of one call."""
        self._callers.add(call, len(keys))
        self._keys += keys

    def start(self) -> None:
        """Ask each group for its keys."""
        placement = self._placement
        by_group: dict[int, dict[int, bytes]] = {}
        groups = placement.groups_of(self._keys)
        for entry, (group, key) in enumerate(zip(groups, self._keys, strict=True)):
            by_group.setdefault(group, {})[entry] = key
        for group, keys in by_group.items():
            where = (placement.keyspace_id, group)
            found = partial(self._found, where)
            errand = ReadErrand(
                placement, group, self._deadline_ms, self._reads, keys, found, self._failed
            )
            own, stale = self._router.member(where), self._max_age_ms
            if stale and own is not None and self._reads.fresh_enough(own, stale):
                then = partial(self._found_stale, errand, found, list(keys))
                self._reads.read_stale(own, list(keys.values()), then)
            else:
                self._router.go(errand)

    def _found(self, where: Where, entries: list[int], records: list[Record | None]) -> None:
        leader = self._router.leader(where)
        found = dict(zip(entries, records, strict=True))

        def reply(own: list[int], mine: list[int]) -> Found:
            return Found(own, [found[entry] for entry in mine], leader)

        self._callers.answer(entries, reply)

    def _failed(self, entries: list[int], failure: Failure, leader: str) -> None:
        self._callers.refuse(entries, failure, leader)

    def _found_stale(
        self,
        errand: ReadErrand,
        found: Callable[[list[int], list[Record | None]], None],
        entries: list[int],
        verdict: Verdict,
        records: list[Record | None],
    ) -> None:
        """Answer with what this replica holds; what it cannot read the leader is asked for."""
        if verdict is Verdict.DONE:
            found(entries, records)
        else:
            self._router.go(errand)
