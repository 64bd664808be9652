"""Changes of the ring from the command line: staged one by one, looked at, applied, reverted."""

import asyncio
import json
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
from msgspec import Struct

from dynakv.cli.admin.ring import plan as ring_plan
from dynakv.cli.admin.ring.progress import describe, progress_of
from dynakv.cli.common import fanout, formats, terminal
from dynakv.cli.common.connection import AdminConnection
from dynakv.codec.layout import (
    decode_member,
    decode_member_changes,
    encode_member_changes,
    encode_staged,
)
from dynakv.core.address import format_address, parse_address
from dynakv.core.topology.layout import Join, Leave, Member, MemberChange, NodeId, Replace
from dynakv.errors import (
    DynaKVError,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
    UsageError,
)
from dynakv.v1 import ring_changes_pb2 as pb
from dynakv.v1 import ring_pb2

EXIT_UNKNOWN: Final = 3
AGAIN_S: Final = 5.0  # a change that is refused is tried again for so long
LOOK_S: Final = 0.5  # between two looks of `ring apply --wait`
WAIT_MS_MAX: Final = 24 * 3_600_000

State = ring_pb2.GetRingStateResponse


class NewNode(Struct, frozen=True):
    """What is said of a node that comes; None: what it said itself, else the default."""

    node_id: str
    address: str | None = None
    zone: str | None = None
    weight: int | None = None


class Apply(Struct, frozen=True):
    """What the options of `ring apply` say."""

    if_epoch: int | None = None
    force: bool = False
    yes: bool = False
    wait_ms: int = 0  # 0: begin only


# --- staging ---------------------------------------------------------------------------------


def join(new: NewNode) -> Callable[[State], MemberChange]:
    """Return the change by which a node comes."""
    return lambda state: Join(_new(new, state, None))


def replace(old: str, new: NewNode) -> Callable[[State], MemberChange]:
    """Return the change by which a node takes the place of another one: its zone and weight."""

    def made(state: State) -> MemberChange:
        return Replace(NodeId(old), _new(new, state, _known(old, state)))

    return made


def leave(node: str, *, dead: bool) -> Callable[[State], MemberChange]:
    """Return the change by which a node goes: one that is up, or with `dead` one that is not."""

    def made(state: State) -> MemberChange:
        down = _known(node, state).state == ring_pb2.MEMBER_STATE_DOWN
        if down and not dead:
            raise UsageError(
                f"{node} is down and cannot hand over what it holds: start it, or if it will not"
                f" come back: dynakv-admin remove {node}"
            )
        if dead and not down:
            raise UsageError(
                f"{node} is up: dynakv-admin leave {node} lets it hand over what it holds, and go"
            )
        return Leave(NodeId(node))

    return made


def stage(endpoints: Sequence[str], make: Callable[[State], MemberChange], *, as_data: bool) -> int:
    """Stage a change and say what is staged now; return the exit code."""

    async def send() -> tuple[MemberChange, int, list[MemberChange]]:
        async with AdminConnection(endpoints) as connection:
            change = make(await connection.ring_state())
            request = pb.ChangeRingRequest(changes=encode_member_changes([change]))
            epoch = await _changed(connection, "ChangeRing", request)
            staged = decode_member_changes((await connection.ring_state()).staged)
            return change, epoch, list(staged)

    try:
        change, epoch, staged = asyncio.run(send())
    except UnknownOutcomeError as error:
        return _unknown(error)
    if as_data:
        print(json.dumps({"epoch": epoch, "staged": msgspec.to_builtins(staged)}, indent=2))
        return 0
    print(f"staged: {describe(change)}; layout epoch {epoch}")
    if isinstance(change, Leave | Replace):
        terminal.print_stderr(_what_goes(change))
    terminal.print_stderr(
        "nothing moves yet: 'dynakv-admin ring plan' shows what would, 'ring apply' begins"
    )
    return 0


def _what_goes(change: Leave | Replace) -> str:
    return (
        f"a node that is up hands over what it holds and then stops. If {change.node_id} is lost:"
        " what was acknowledged at level quorum is on the others; a write at level one that had"
        " reached nobody else is lost with it. Should it come back, it does not serve"
    )


def _known(node: str, state: State) -> ring_pb2.Member:
    for member in state.members:
        if member.node_id == node:
            return member
    known = ", ".join(m.node_id for m in state.members)
    raise UsageError(f"{node!r} is no member; members are {known}")


def _new(new: NewNode, state: State, like: ring_pb2.Member | None) -> Member:
    """Return a node that comes: what is said of it, what it said itself, or what `like` has."""
    waiting = next(
        (decode_member(c) for c in state.join_requests if c.node_id == new.node_id), None
    )
    if new.address is not None:
        try:
            address = format_address(*parse_address(new.address))
        except ValueError as error:
            raise UsageError(f"--address = {new.address!r}: {error}") from None
    elif waiting is not None:
        address = waiting.address
    else:
        others = ", ".join(c.node_id for c in state.join_requests) or "none"
        raise UsageError(
            f"no node {new.node_id!r} waits to join (who waits: {others}): start it with"
            " 'dynakv start --join', or say where its peers will reach it with --address"
        )
    found = waiting or Member(NodeId(new.node_id), address)
    zone, weight = new.zone, new.weight
    if zone is None:
        zone = found.zone or (like.zone if like is not None else "")
    if weight is None:
        weight = like.weight if like is not None else found.weight
    return Member(NodeId(new.node_id), address, zone, found.region, weight)


# --- looking, applying, reverting ------------------------------------------------------------


def plan(endpoints: Sequence[str], *, as_data: bool) -> int:
    """Show what is staged and what it would move."""
    staged, cost = asyncio.run(_planned(endpoints))
    if as_data:
        content = {"staged": msgspec.to_builtins(staged), "plan": msgspec.to_builtins(cost)}
        print(json.dumps(content, indent=2))
    elif cost is None:
        print("nothing is staged")
    else:
        print("\n".join([*(f"- {describe(change)}" for change in staged), ""]))
        print(ring_plan.as_table(cost))
    return 0


async def _planned(
    endpoints: Sequence[str],
) -> tuple[tuple[MemberChange, ...], ring_plan.Change | None]:
    found = await fanout.query_cluster(endpoints)
    states = [reply.state for reply in found.replies.values() if reply.state is not None]
    if not states:
        raise UnreachableError(f"no endpoint answered; tried {', '.join(endpoints)}")
    state = max(states, key=lambda one: one.epoch)
    staged = decode_member_changes(state.staged)
    if not staged:
        return (), None
    sizes = {
        reply.status.node_id: reply.status.store.database_bytes
        for reply in found.replies.values()
        if reply.status is not None and reply.status.HasField("store")
    }
    return staged, ring_plan.with_bytes(ring_plan.view(state, staged), sizes)


def apply(endpoints: Sequence[str], options: Apply, *, as_data: bool) -> int:
    """Begin with what is staged, and with `wait_ms` stay until it is over; the exit code."""
    staged, cost = asyncio.run(_planned(endpoints))
    if cost is None:
        return _look_on(endpoints, options, as_data=as_data)
    for change in staged:
        terminal.print_stderr(f"- {describe(change)}")
    terminal.print_stderr(cost.verdict)
    _refuse_unless_sure(options)
    request = pb.ChangeRingRequest(
        apply=True,
        force=options.force,
        if_epoch=options.if_epoch or 0,
        if_staged=encode_staged(staged),
    )
    epoch = _send(endpoints, "ChangeRing", request)
    if epoch is None:
        return EXIT_UNKNOWN
    if as_data:
        print(json.dumps({"epoch": epoch, "applied": msgspec.to_builtins(staged)}, indent=2))
    else:
        print(f"applied: layout epoch {epoch}")
    if options.wait_ms:
        return asyncio.run(_until_over(endpoints, epoch, options.wait_ms))
    terminal.print_stderr(
        "groups move now: 'dynakv-admin ring --watch' shows it, 'ring revert' leads back"
    )
    return 0


def _look_on(endpoints: Sequence[str], options: Apply, *, as_data: bool) -> int:
    """Stay until no change is under way. Raises UsageError where that was not asked for."""
    if not options.wait_ms or options.if_epoch is not None:
        raise UsageError("nothing is staged: say first who joins, leaves or changes")
    state = asyncio.run(fanout.newest_ring_state(endpoints))
    if as_data:
        print(json.dumps({"epoch": state.epoch, "applied": []}, indent=2))
    if not state.HasField("change"):
        terminal.print_stderr("nothing is staged, and no change is under way")
        return 0
    terminal.print_stderr("nothing is staged; a change is under way already")
    return asyncio.run(_until_over(endpoints, state.epoch, options.wait_ms))


def _refuse_unless_sure(options: Apply) -> None:
    if options.force and not options.yes:
        terminal.print_stderr(
            "--force goes on although a replica that is down has not heard of it. If it is only cut"
            " off and others still reach it, what it answers may be old: reads can go backwards"
        )
        raise UsageError("nothing was applied: say --yes to do it")


def revert(endpoints: Sequence[str], if_epoch: int | None, *, as_data: bool) -> int:
    """Forget what is staged, else lead a change under way back."""
    before = asyncio.run(fanout.newest_ring_state(endpoints))
    # What happens is what is said, whoever stages or applies something meanwhile.
    seen = pb.StagedChanges(changes=before.staged)
    request = pb.RevertRingRequest(if_epoch=if_epoch or 0, if_staged=seen)
    epoch = _send(endpoints, "RevertRing", request)
    if epoch is None:
        return EXIT_UNKNOWN
    what = "forgotten" if before.staged else "reverting"
    if as_data:
        print(json.dumps({"epoch": epoch, "outcome": what}, indent=2))
    elif before.staged:
        print(f"forgotten: what was staged; layout epoch {epoch}")
    else:
        print(f"reverting: groups go back to where they were; layout epoch {epoch}")
    return 0


def _send(endpoints: Sequence[str], method: str, request: Any) -> int | None:
    """Return the epoch with the change; None where its outcome is unknown, which is said."""

    async def send() -> int:
        async with AdminConnection(endpoints) as connection:
            return await _changed(connection, method, request)

    try:
        return asyncio.run(send())
    except UnknownOutcomeError as error:
        _unknown(error)
        return None


async def _changed(connection: AdminConnection, method: str, request: Any) -> int:
    """Return the epoch with a change.

    While groups move some member is always about to get the next layout, and refuses for a moment.
    """
    end = time.monotonic() + AGAIN_S
    while True:
        try:
            epoch: int = (await connection.administer(method, request)).epoch
        except RefusedError:
            if time.monotonic() > end:
                raise
            await asyncio.sleep(0.1)
        else:
            return epoch


async def change_now(endpoints: Sequence[str], change: MemberChange) -> None:
    """Begin with a change at once, whatever else is staged. Raises DynaKVError."""
    request = pb.ChangeRingRequest(changes=encode_member_changes([change]), apply=True, alone=True)
    async with AdminConnection(endpoints) as connection:
        await _changed(connection, "ChangeRing", request)


async def members_of(endpoints: Sequence[str]) -> list[str]:
    """Return who is a member in the newest layout of these nodes. Raises UnreachableError."""
    return [member.node_id for member in (await fanout.newest_ring_state(endpoints)).members]


def _unknown(error: UnknownOutcomeError) -> int:
    return terminal.report_error("dynakv-admin", error, {UnknownOutcomeError: EXIT_UNKNOWN})


async def _until_over(endpoints: Sequence[str], epoch: int, wait_ms: int) -> int:
    """Say how far the change is that began with this epoch until it is over; 0, or 1 where it was
    reverted, or takes longer than `wait_ms`.

    Members that a node names are asked from then on: the endpoints given may be those that leave.
    """
    end, said, reverted = time.monotonic() + wait_ms / 1000, "", False
    where = dict.fromkeys(endpoints)
    while time.monotonic() < end:
        now = ""
        try:
            state = await fanout.newest_ring_state(list(where))
            where |= dict.fromkeys(filter(None, fanout.addresses(state).values()))
            progress = progress_of(state)
            if progress is not None:
                now, reverted = progress.sentence, progress.reverts
            elif state.epoch >= epoch:
                names = ", ".join(m.node_id for m in state.members)
                over = "somebody has reverted it" if reverted else "done"
                terminal.print_stderr(f"{over}: layout epoch {state.epoch}, members {names}")
                return int(reverted)
        except DynaKVError as error:
            now = str(error)
        if now and now != said:
            said = now
            terminal.print_stderr(said)
        await asyncio.sleep(LOOK_S)
    terminal.print_stderr(
        f"dynakv-admin: not over within {formats.format_duration(wait_ms)}; it goes on"
    )
    return 1
