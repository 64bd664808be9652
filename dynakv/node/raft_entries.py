"""Log entries of Raft groups: what they carry, and what is written of them."""

from collections.abc import Iterable
from itertools import chain
from typing import Final

from msgspec import DecodeError, msgpack
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.raft.confchange import InvalidChange, apply_change, decode_change, members_of
from dynakv.core.raft.log import Log
from dynakv.core.raft.messages import Entry, EntryKind, HardState, MemberId, Membership
from dynakv.core.raft.raw_node import Ready
from dynakv.core.statemachine.commands import Command, decode_all
from dynakv.core.statemachine.schema import GroupState, Replacement
from dynakv.core.statemachine.write_batch import GroupWrite
from dynakv.core.topology.layout import NodeId
from dynakv.node.validate_batches import batches_bytes

_replacement_of: Final = msgpack.Decoder(Replacement).decode


def stamped(command: Command, time: int, writer: int) -> Command:
    """Return the command as its leader proposes it."""
    return replace(command, time=max(command.time, time), writer=writer)


def commands_of(entry: Entry) -> tuple[Command, ...]:
    """Return the commands that an entry carries."""
    if entry.kind is not EntryKind.NORMAL or not entry.data:
        return ()
    return decode_all(entry.data)


def readable(entry: Entry) -> bool:
    """Say whether the entry can be applied: who holds one that cannot would stop for good."""
    try:
        commands_of(entry)
        if entry.kind is not EntryKind.NORMAL:
            context = decode_change(entry.data).context
            if context:
                _replacement_of(context)
    except DecodeError:
        return False
    return True


Members = tuple[Membership, tuple[Replacement, ...]]


def members_after(members: Members, committed: tuple[Entry, ...]) -> Members:
    """Return who takes part once these entries are applied."""
    membership, replacements = members
    for entry in committed:
        if entry.kind is not EntryKind.NORMAL:
            change = decode_change(entry.data)
            outcome = apply_change(membership, change)
            if isinstance(outcome, InvalidChange):
                continue  # it changes nothing, as in the core
            membership = outcome.membership
            if change.context:
                replacements = (*replacements, _replacement_of(change.context))
            present = members_of(membership)
            replacements = tuple(one for one in replacements if one.member in present)
    return membership, replacements


def trimmed(state: GroupState, log: Log) -> bool:
    """Say whether so much of the log was compacted that its rows go at once, not with a write."""
    return log.offset - state.offset >= limits.RAFT_COMPACTED_MAX


def write_of(
    where: tuple[int, int],
    before: GroupState,
    begun: GroupState | None,
    ready: Ready,
    log: Log,
    *,
    shows_before: bool,
) -> GroupWrite | None:
    """Return what a Ready writes, if anything; `begun` is the state that a snapshot in it makes."""
    if not (ready.hard_state or ready.entries or ready.committed or begun or trimmed(before, log)):
        return None
    removed = [] if begun is None else [(before.offset + 1, before.last)]
    state = before if begun is None else begun
    hard = ready.hard_state or HardState(state.term, state.vote, state.commit)
    last = state.last
    if ready.entries:
        last = ready.entries[-1].index
        if last < state.last:
            removed.append((last + 1, state.last))
    if log.offset > state.offset:
        removed.append((state.offset + 1, log.offset))
    unapplied = state = replace(
        state,
        term=hard.term,
        vote=hard.vote,
        commit=hard.commit,
        offset=log.offset,
        offset_term=log.offset_term,
        last=last,
    )
    commands = tuple(chain.from_iterable(map(commands_of, ready.committed)))
    done = min(state.ahead, len(commands))  # before a crash
    if ready.committed:
        members = members_after((state.membership, state.replacements), ready.committed)
        state = replace(
            state,
            applied=ready.committed[-1].index,
            membership=members[0],
            replacements=members[1],
            ahead=state.ahead - done,
        )
    return GroupWrite(
        *where,
        state,
        ready.entries,
        tuple(removed),
        commands[done:],
        shows_before,
        # Who was removed believes whoever says so, and helps nobody to find it out again.
        may_wait=not ready.must_sync and all(e.kind is EntryKind.NORMAL for e in ready.committed),
        unapplied=unapplied,
    )


def nodes_of(
    membership: Membership, founders: dict[MemberId, NodeId], replacements: Iterable[Replacement]
) -> dict[MemberId, NodeId]:
    """Return which node has each member; all founders where nobody is known yet."""
    present = members_of(membership) or tuple(founders)
    nodes = {member: node for member, node in founders.items() if member in present}
    return nodes | {one.member: NodeId(one.node) for one in replacements}


def context_of(replacement: Replacement) -> bytes:
    """Return what a change carries that adds this member."""
    return msgpack.encode(replacement)


def chunks(commands: list[Command]) -> list[list[Command]]:
    """Return the commands in pieces of one log entry each."""
    made: list[list[Command]] = [[]]
    size = 0
    for command in commands:
        weight = batches_bytes([command.operations])
        weight += len(command.operations) * limits.RAFT_OPERATION_BYTES
        if made[-1] and size + weight > limits.RAFT_MESSAGE_BYTES_MAX:
            made.append([])
            size = 0
        made[-1].append(command)
        size += weight
    return made
