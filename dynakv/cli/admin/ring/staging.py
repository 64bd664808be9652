"""Membership changes from the command line: stage them, review the plan, apply or revert them.

As in Riak and Garage, commands such as `join` and `leave` only stage a change, which means that
they record it in the cluster's metadata. No data moves until `ring apply` starts all staged changes
together. See docs/operations/ring.md.
"""

import asyncio
import json
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
from msgspec import Struct

from dynakv.cli.admin.ring import plan as ring_plan
from dynakv.cli.common import fanout, terminal
from dynakv.cli.common.connection import AdminConnection
from dynakv.cli.common.progress import ProgressDisplay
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
    UsageError,
)
from dynakv.reports.plan import ChangePlan, add_estimates, build_plan
from dynakv.reports.progress import change_progress, describe_change
from dynakv.reports.text import format_duration
from dynakv.v1 import ring_changes_pb2 as pb
from dynakv.v1 import ring_pb2

EXIT_UNKNOWN: Final = 3
RETRY_FOR_S: Final = 5.0  # A refused change is retried for this long.
POLL_INTERVAL_S: Final = 0.5  # Used by `ring apply --wait`.

RingState = ring_pb2.GetRingStateResponse
# Builds a change from the current state of the ring, or raises UsageError.
ChangeBuilder = Callable[[RingState], MemberChange]


class NewNode(Struct, frozen=True):
    """The command-line options for a node that is added to the cluster.

    An option that is None is taken from the node's request to join, from the node that it replaces,
    or from the default.
    """

    node_id: str
    address: str | None = None
    zone: str | None = None
    weight: int | None = None


class ApplyOptions(Struct, frozen=True):
    """The options of `dynakv-admin ring apply`."""

    if_epoch: int | None = None
    force: bool = False
    yes: bool = False
    wait_ms: int = 0  # 0 means do not wait.


# --- Staging ---------------------------------------------------------------------------------


def join_change(new: NewNode) -> ChangeBuilder:
    """Return a function that builds, from the current ring, the change that adds a node."""
    return lambda state: Join(_build_member(new, state, None))


def replace_change(old: str, new: NewNode) -> ChangeBuilder:
    """Return a function that builds, from the current ring, the change that replaces `old`.

    The new node inherits the zone and weight of the old node by default.
    """

    def build(state: RingState) -> MemberChange:
        return Replace(NodeId(old), _build_member(new, state, _find_member(old, state)))

    return build


def leave_change(node: str, *, dead: bool) -> ChangeBuilder:
    """Return a function that builds, from the current ring, the change that removes a node.

    That function raises UsageError unless the node's state matches `dead`: the `leave` command is
    for nodes that are up, and the `remove` command is for nodes that are down.
    """

    def build(state: RingState) -> MemberChange:
        down = _find_member(node, state).state == ring_pb2.MEMBER_STATE_DOWN
        if down and not dead:
            raise UsageError(
                f"{node} is down and cannot hand off its data: start it or, if it is permanently"
                f" lost, run 'dynakv-admin remove {node}'"
            )
        if dead and not down:
            raise UsageError(
                f"{node} is up: run 'dynakv-admin leave {node}' to hand off its data first"
            )
        return Leave(NodeId(node))

    return build


def stage(
    endpoints: Sequence[str],
    build_change: ChangeBuilder,
    *,
    json_output: bool,
) -> int:
    """Record a membership change for a later `ring apply`, print it, and return the exit code."""

    async def send() -> tuple[MemberChange, int, list[MemberChange]]:
        async with AdminConnection(endpoints) as connection:
            change = build_change(fanout.require_complete(await connection.ring_state()))
            request = pb.ChangeRingRequest(changes=encode_member_changes([change]))
            epoch = await _send_with_retries(connection, "ChangeRing", request)
            staged = decode_member_changes((await connection.ring_state()).staged)
            return change, epoch, list(staged)

    try:
        change, epoch, staged = asyncio.run(send())
    except UnknownOutcomeError as error:
        return _report_unknown_outcome(error)
    if json_output:
        print(json.dumps({"epoch": epoch, "staged": msgspec.to_builtins(staged)}, indent=2))
        return 0
    print(f"staged: {describe_change(change)}; layout epoch {epoch}")
    if isinstance(change, Leave | Replace):
        terminal.print_stderr(_removal_warning(change))
    terminal.print_stderr(
        "No data moves yet. Review the change with 'dynakv-admin ring plan', and start it with"
        " 'dynakv-admin ring apply'."
    )
    return 0


def _removal_warning(change: Leave | Replace) -> str:
    return (
        f"If {change.node_id} is up, it will hand off its data and then stop. If it is permanently"
        " down, the other nodes have every write that was acknowledged at level quorum, but writes"
        " at level one that reached no other node are lost. If it comes back after its removal, it"
        " does not serve requests."
    )


def _find_member(node: str, state: RingState) -> ring_pb2.Member:
    for member in state.members:
        if member.node_id == node:
            return member
    names = ", ".join(m.node_id for m in state.members)
    raise UsageError(f"{node!r} is not a member; the members are {names}")


def _build_member(new: NewNode, state: RingState, replaced: ring_pb2.Member | None) -> Member:
    """Determine the address, zone and weight of a node that is added to the cluster.

    The command-line options take precedence. Without them, the zone comes from the node's request
    to join, or else from the node that it replaces. The weight comes from the replaced node, or
    else from the request to join.
    """
    join_request = next(
        (decode_member(c) for c in state.join_requests if c.node_id == new.node_id), None
    )
    if new.address is not None:
        try:
            address = format_address(*parse_address(new.address))
        except ValueError as error:
            raise UsageError(f"--address = {new.address!r}: {error}") from None
    elif join_request is not None:
        address = join_request.address
    else:
        waiting_ids = ", ".join(c.node_id for c in state.join_requests) or "none"
        raise UsageError(
            f"no node {new.node_id!r} is waiting to join (waiting nodes: {waiting_ids}):"
            " start it with 'dynakv start --join', or give its peer address with --address"
        )
    defaults = join_request or Member(NodeId(new.node_id), address)
    zone, weight = new.zone, new.weight
    if zone is None:
        zone = defaults.zone or (replaced.zone if replaced is not None else "")
    if weight is None:
        weight = replaced.weight if replaced is not None else defaults.weight
    return Member(NodeId(new.node_id), address, zone, defaults.region, weight)


# --- Planning, applying and reverting --------------------------------------------------------


def show_plan(endpoints: Sequence[str], *, json_output: bool) -> int:
    """Print the staged changes and the data that they would move, and return the exit code."""
    staged, change_plan = asyncio.run(_fetch_plan(endpoints))
    if json_output:
        content = {"staged": msgspec.to_builtins(staged), "plan": msgspec.to_builtins(change_plan)}
        print(json.dumps(content, indent=2))
    elif change_plan is None:
        print("nothing is staged")
    else:
        print("\n".join([*(f"- {describe_change(change)}" for change in staged), ""]))
        print(ring_plan.format_table(change_plan))
    return 0


async def _fetch_plan(
    endpoints: Sequence[str],
) -> tuple[tuple[MemberChange, ...], ChangePlan | None]:
    """Return the changes that wait for `ring apply`, and the data movement that they would cause.

    The prediction is None if no change is staged.
    """
    cluster = await fanout.query_cluster(endpoints)
    states = [reply.state for reply in cluster.replies.values() if reply.state is not None]
    if not states:
        raise terminal.unreachable_error(endpoints, cluster.tls_problem)
    state = fanout.require_complete(max(states, key=lambda candidate: candidate.epoch))
    staged = decode_member_changes(state.staged)
    if not staged:
        return (), None
    sizes = {
        reply.status.node_id: reply.status.store.database_bytes
        for reply in cluster.replies.values()
        if reply.status is not None and reply.status.HasField("store")
    }
    return staged, add_estimates(build_plan(state, staged), sizes)


def apply(endpoints: Sequence[str], options: ApplyOptions, *, json_output: bool) -> int:
    """Apply the staged changes, wait for them if `options.wait_ms` is set; return the exit code."""
    staged, change_plan = asyncio.run(_fetch_plan(endpoints))
    if change_plan is None:
        return _wait_for_running_change(endpoints, options, json_output=json_output)
    for change in staged:
        terminal.print_stderr(f"- {describe_change(change)}")
    terminal.print_stderr(change_plan.summary)
    _require_confirmation(options)
    request = pb.ChangeRingRequest(
        apply=True,
        force=options.force,
        if_epoch=options.if_epoch or 0,
        if_staged=encode_staged(staged),
    )
    epoch = _send(endpoints, "ChangeRing", request)
    if epoch is None:
        return EXIT_UNKNOWN
    if json_output:
        print(json.dumps({"epoch": epoch, "applied": msgspec.to_builtins(staged)}, indent=2))
    else:
        print(f"applied: layout epoch {epoch}")
    if options.wait_ms:
        return asyncio.run(_wait_for_change(endpoints, epoch, options.wait_ms))
    terminal.print_stderr(
        "Data is moving now. Follow it with 'dynakv-admin ring --watch', or undo the change with"
        " 'dynakv-admin ring revert'."
    )
    return 0


def _wait_for_running_change(
    endpoints: Sequence[str], options: ApplyOptions, *, json_output: bool
) -> int:
    """Handle `ring apply` with nothing staged: wait for the running change, if there is one.

    Raises:
        UsageError: `--wait` was not given, or `--if-epoch` was given.
    """
    if not options.wait_ms or options.if_epoch is not None:
        raise UsageError(
            "nothing is staged: first run join, leave, replace, remove, set-weight or set-zone"
        )
    state = fanout.require_complete(asyncio.run(fanout.newest_ring_state(endpoints)))
    if json_output:
        print(json.dumps({"epoch": state.epoch, "applied": []}, indent=2))
    if not state.HasField("change"):
        terminal.print_stderr("nothing is staged, and no ring change is running")
        return 0
    terminal.print_stderr("nothing is staged; waiting for the running ring change")
    return asyncio.run(_wait_for_change(endpoints, state.epoch, options.wait_ms))


def _require_confirmation(options: ApplyOptions) -> None:
    if options.force and not options.yes:
        terminal.print_stderr(
            "--force applies the change even if a replica that is down has not received it. If that"
            " node is only partitioned and clients can still reach it, reads can return stale data."
        )
        raise UsageError("nothing was applied: add --yes to confirm")


def revert(endpoints: Sequence[str], if_epoch: int | None, *, json_output: bool) -> int:
    """Discard the staged changes or, if there are none, reverse the running ring change.

    Return the exit code.
    """
    before = asyncio.run(fanout.newest_ring_state(endpoints))
    # The request is conditional on the staged changes that were just read. The printed result is
    # therefore correct even if another operator stages or applies a change at the same time.
    expected = pb.StagedChanges(changes=before.staged)
    request = pb.RevertRingRequest(if_epoch=if_epoch or 0, if_staged=expected)
    epoch = _send(endpoints, "RevertRing", request)
    if epoch is None:
        return EXIT_UNKNOWN
    outcome = "discarded" if before.staged else "reverting"
    if json_output:
        print(json.dumps({"epoch": epoch, "outcome": outcome}, indent=2))
    elif before.staged:
        print(f"discarded the staged changes; layout epoch {epoch}")
    else:
        print(f"reverting: shard groups are moving back; layout epoch {epoch}")
    return 0


def _send(endpoints: Sequence[str], method: str, request: Any) -> int | None:
    """Send a ring change request, and return the new epoch (version) of the cluster's layout.

    If the outcome is unknown, print an error and return None.
    """

    async def send() -> int:
        async with AdminConnection(endpoints) as connection:
            return await _send_with_retries(connection, method, request)

    try:
        return asyncio.run(send())
    except UnknownOutcomeError as error:
        _report_unknown_outcome(error)
        return None


async def _send_with_retries(connection: AdminConnection, method: str, request: Any) -> int:
    """Send a ring change request, retrying refusals for a few seconds. Return the new epoch.

    The epoch is the version of the cluster's metadata. While data is moving, new versions follow
    each other quickly, and a request is refused for a moment whenever a node has not received the
    latest one.
    """
    deadline = time.monotonic() + RETRY_FOR_S
    while True:
        try:
            epoch: int = (await connection.administer(method, request)).epoch
        except RefusedError:
            if time.monotonic() > deadline:
                raise
            await asyncio.sleep(0.1)
        else:
            return epoch


async def apply_now(endpoints: Sequence[str], change: MemberChange) -> None:
    """Start one membership change at once, without applying any changes that are staged.

    Raises:
        DynaKVError: The change failed, or its outcome is unknown.
    """
    request = pb.ChangeRingRequest(changes=encode_member_changes([change]), apply=True, alone=True)
    async with AdminConnection(endpoints) as connection:
        await _send_with_retries(connection, "ChangeRing", request)


async def fetch_member_ids(endpoints: Sequence[str]) -> list[str]:
    """Return the IDs of the cluster's members. Raise UnreachableError if no node responds."""
    return [member.node_id for member in (await fanout.newest_ring_state(endpoints)).members]


def _report_unknown_outcome(error: UnknownOutcomeError) -> int:
    return terminal.report_error("dynakv-admin", error, {UnknownOutcomeError: EXIT_UNKNOWN})


async def _wait_for_change(endpoints: Sequence[str], epoch: int, wait_ms: int) -> int:
    """Print the progress of a ring change until it ends, and return the exit code.

    `epoch` is the version of the cluster's metadata in which the change is known to have started.
    The exit code is 1 if the change was reverted or takes longer than `wait_ms`. All cluster
    members are polled too, because the given endpoints may be the nodes that are leaving.
    """
    with ProgressDisplay(line_interval_s=0) as display:  # The summary has its own estimate.
        return await _poll_change(endpoints, epoch, wait_ms, display)


async def _poll_change(
    endpoints: Sequence[str], epoch: int, wait_ms: int, display: ProgressDisplay
) -> int:
    deadline, reverted = time.monotonic() + wait_ms / 1000, False
    addresses, cluster_id = dict.fromkeys(endpoints), 0
    while time.monotonic() < deadline:
        try:
            state = await fanout.newest_ring_state(list(addresses), cluster_id=cluster_id)
            cluster_id = state.cluster_id
            addresses |= dict.fromkeys(m.client_address for m in state.members if m.client_address)
            progress = change_progress(state)
            if progress is not None:
                reverted = progress.reverting
                display.update(progress.summary, progress.groups_moved, progress.groups)
            elif state.epoch >= epoch:
                names = ", ".join(m.node_id for m in state.members)
                outcome = "the change was reverted" if reverted else "done"
                terminal.print_stderr(f"{outcome}: layout epoch {state.epoch}, members {names}")
                return int(reverted)
        except DynaKVError as error:
            display.update(str(error))
        await asyncio.sleep(POLL_INTERVAL_S)
    terminal.print_stderr(
        f"dynakv-admin: the ring change did not finish within {format_duration(wait_ms)};"
        " it continues in the background"
    )
    return 1
