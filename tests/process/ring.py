"""Helpers that change the ring of a real cluster through the Cluster service."""

import asyncio
import time
from typing import Any

import grpc.aio

from dynakv.v1 import ring_changes_pb2, ring_pb2
from tests.support.processes import eventually

Change = ring_pb2.MemberChange


def leave(node_id: str) -> Change:
    return Change(leave=node_id)


async def state_of(stub: Any) -> ring_pb2.GetRingStateResponse:
    """Return one node's view of the ring."""
    state: ring_pb2.GetRingStateResponse = await stub.GetRingState(
        ring_pb2.GetRingStateRequest(), timeout=5
    )
    return state


async def apply(stub: Any, *changes: Change, within_s: float = 30.0) -> int:
    """Apply membership changes, retrying while they are refused. Return the new layout epoch."""
    request = ring_changes_pb2.ChangeRingRequest(changes=changes, apply=True, alone=True)
    response = await eventually(lambda: stub.ChangeRing(request, timeout=10), within_s)
    epoch: int = response.epoch
    return epoch


async def wait_for_members(stub: Any, members: set[str], within_s: float = 60.0) -> None:
    """Wait until the ring has exactly these members and no change is in progress."""
    end = time.monotonic() + within_s
    while True:
        found: set[str] = set()
        in_progress = True
        try:
            state = await state_of(stub)
            found, in_progress = {m.node_id for m in state.members}, state.HasField("change")
        except grpc.aio.AioRpcError:
            pass
        if found == members and not in_progress:
            return
        assert time.monotonic() < end, f"members {found}, change in progress: {in_progress}"
        await asyncio.sleep(0.05)


async def wait_for_join_request(stub: Any, node_id: str, within_s: float = 30.0) -> ring_pb2.Member:
    """Wait until a member has received a node's join request, and return that request."""
    end = time.monotonic() + within_s
    while True:
        for found in (await state_of(stub)).join_requests:
            if found.node_id == node_id:
                return found
        assert time.monotonic() < end, f"no join request from {node_id} has arrived"
        await asyncio.sleep(0.05)
