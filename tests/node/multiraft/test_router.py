"""Tests for routing requests to the leader, for their retries, and for request IDs."""

from typing import TypeVar
from weakref import ref

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.core.statemachine.commands import Append, Operation, SessionExpired
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import (
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
    PutRequest,
    PutResponse,
)
from dynakv.node.messages.effects import Now
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.raft import ForwardProposeRequest, ForwardProposeResponse, RaftResult
from dynakv.node.multiraft.group import RaftGroup
from dynakv.node.multiraft.router import AttemptCallback, LeaderRequest, RequestIds
from tests.support.raft_cluster import RaftNodes


def test_a_follower_forwards_a_write_with_one_request() -> None:
    nodes = RaftNodes()
    follower = nodes.followers(b"k")[0]
    nodes.sent.clear()
    nodes.put(b"k", b"v", at=follower)
    assert nodes.requests_sent(ForwardProposeRequest) == [(follower, nodes.leader(b"k"))]


def test_a_node_without_a_member_finds_the_leader_and_caches_it() -> None:
    nodes = RaftNodes(nodes=4)
    key = nodes.key_on(absent=("n4",))
    call = nodes.submit(PutRequest("default", [key], [b"v"]), "n4")
    nodes.pass_ms(500)
    assert len(nodes.responses_to(call)) == 1
    nodes.sent.clear()
    nodes.put(key, b"w", at="n4")
    holders = [n for n in ("n1", "n2", "n3") if nodes.member(n, key).is_leader]
    assert nodes.requests_sent(ForwardProposeRequest) == [("n4", holders[0])]


def test_a_request_waits_for_a_new_leader() -> None:
    nodes = RaftNodes()
    leader = nodes.leader(b"k")
    other = nodes.followers(b"k")[0]
    nodes.cut_off(leader)
    execute = ExecuteRequest("default", [(Append(b"k", b"x"),)], timeout_ms=10_000)
    call = nodes.submit(execute, other)
    nodes.pass_ms(6_000)
    (part,) = nodes.responses_to(call)
    assert isinstance(part, ExecuteResponse)
    assert nodes.value(b"k", at=other) == b"x"


def test_a_write_is_unavailable_if_no_leader_was_reached() -> None:
    nodes = RaftNodes()
    nodes.unreachable.update(("n2", "n3"))
    nodes.pass_ms(6_000)
    key = next(k for k in (b"a%d" % i for i in range(99)) if not nodes.member("n1", k).is_leader)
    call = nodes.submit(PutRequest("default", [key], [b"v"]), "n1")
    nodes.pass_ms(2_500)
    (part,) = nodes.responses_to(call)
    assert isinstance(part, ErrorResponse)
    assert part.failure.kind is ErrorKind.UNAVAILABLE


def test_the_outcome_is_unknown_if_a_forwarded_write_may_have_arrived() -> None:
    nodes = RaftNodes()
    leader, follower = nodes.leader(b"k"), nodes.followers(b"k")[0]
    nodes.failing[leader, ForwardProposeRequest] = FailureReason.CONNECTION_LOST
    call = nodes.submit(PutRequest("default", [b"k"], [b"v"]), follower)
    nodes.pass_ms(2_500)
    (part,) = nodes.responses_to(call)
    assert isinstance(part, ErrorResponse)
    assert part.failure.kind is ErrorKind.UNKNOWN
    assert part.leader == leader


def test_each_unanswered_attempt_doubles_the_timeout() -> None:
    nodes = RaftNodes()
    leader, follower = nodes.leader(b"k"), nodes.followers(b"k")[0]
    nodes.failing[leader, ForwardProposeRequest] = FailureReason.CONNECTION_LOST
    nodes.sent.clear()
    begin_ms = nodes.now.mono_ms
    nodes.submit(PutRequest("default", [b"k"], [b"v"], timeout_ms=10_000), follower)
    nodes.pass_ms(1_000)
    forwards = [
        request for _, request in nodes.sent if isinstance(request.message, ForwardProposeRequest)
    ]
    assert [(request.deadline_ms - begin_ms) // 1_000 for request in forwards[:5]] == [
        1,
        2,
        4,
        8,
        10,
    ]


def test_a_write_whose_response_was_lost_is_retried_and_applied_once() -> None:
    nodes = RaftNodes()
    leader, follower = nodes.leader(b"k"), nodes.followers(b"k")[0]
    lost = [True]

    def lose(node_id: str, reply: object) -> object:
        if isinstance(reply, ForwardProposeResponse) and lost and node_id == leader:
            lost.clear()
            return PeerFailure(FailureReason.CONNECTION_LOST)
        return reply

    nodes.alter = lose
    call = nodes.submit(ExecuteRequest("default", [(Append(b"k", b"x"),)]), follower)
    nodes.pass_ms(1_000)
    (part,) = nodes.responses_to(call)
    assert isinstance(part, ExecuteResponse)
    assert nodes.value(b"k") == b"x"


def test_retries_to_a_busy_remote_leader_back_off() -> None:
    nodes = RaftNodes()
    leader, follower = nodes.leader(b"k"), nodes.followers(b"k")[0]

    def busy(node_id: str, reply: object) -> object:
        if isinstance(reply, ForwardProposeResponse) and node_id == leader:
            return ForwardProposeResponse([RaftResult.BUSY], [()], leader)
        return reply

    nodes.alter = busy
    nodes.sent.clear()
    call = nodes.submit(
        ExecuteRequest("default", [(Append(b"k", b"x"),)], timeout_ms=10_000), follower
    )
    nodes.pass_ms(2_000)
    assert 10 <= len(nodes.requests_sent(ForwardProposeRequest)) <= 12
    nodes.alter = lambda _, reply: reply
    nodes.pass_ms(limits.raft.BUSY_RETRY_MS_MAX + limits.raft.RETRY_MS)
    (part,) = nodes.responses_to(call)
    assert isinstance(part, ExecuteResponse)


E = TypeVar("E", bound=LeaderRequest)


def submit_at_leader(nodes: RaftNodes, kind: type[E]) -> E:
    """Submit a request of the given class on the node that leads its group."""
    node = nodes.nodes[nodes.leader(b"k")]
    placement = node.context.topology.by_name["default"]
    leader_request = kind(placement, nodes.group_of(b"k"), nodes.now.mono_ms + 10_000)
    node.raft.router.submit(leader_request)
    return leader_request


class AlwaysBusy(LeaderRequest):
    """A request that the leader always rejects as busy."""

    tries = 0

    def run_locally(self, group: RaftGroup, on_done: AttemptCallback) -> None:
        self.tries += 1
        on_done(RaftResult.BUSY)


def test_retries_to_a_busy_local_leader_do_not_back_off() -> None:
    nodes = RaftNodes()
    leader_request = submit_at_leader(nodes, AlwaysBusy)
    nodes.pass_ms(10 * limits.raft.RETRY_MS)
    assert leader_request.tries == 11


class AlwaysSucceeds(LeaderRequest):
    """A request that succeeds immediately."""

    def run_locally(self, group: RaftGroup, on_done: AttemptCallback) -> None:
        on_done(RaftResult.OK)


def test_a_finished_request_is_freed_before_its_deadline() -> None:
    nodes = RaftNodes()
    leader_request = submit_at_leader(nodes, AlwaysSucceeds)
    assert leader_request.finished
    kept = ref(leader_request)
    del leader_request
    assert kept() is None


def correct_clocks(nodes: RaftNodes, *, restart: bool = False) -> None:
    """Set all clocks back by an hour, as if they had been ahead and were corrected."""
    nodes.now = Now(nodes.now.wall_ms - 3_600_000, nodes.now.mono_ms)
    if restart:
        for node_id in nodes.nodes:
            nodes.restart(node_id)
    nodes.pass_ms(4_000)


def append(nodes: RaftNodes, sequence: int, issued_ms: int, *, first: bool) -> ExecuteRequest:
    batches: list[tuple[Operation, ...]] = [(Append(b"k", b"x"),)]
    return ExecuteRequest(
        "default", batches, [7], [sequence], None, [issued_ms], first_attempt=[first]
    )


@pytest.mark.parametrize("restart", [False, True])
def test_new_requests_are_applied_after_all_clocks_were_ahead(restart: bool) -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"")
    early_ms, ahead_ms = nodes.now.wall_ms - 3_600_000, nodes.now.wall_ms
    correct_clocks(nodes, restart=restart)
    for at in nodes.nodes:
        (stored,) = nodes.put(b"k", b"", at=at)
        assert isinstance(stored, PutResponse)
    for sequence, issued_ms in enumerate((early_ms, nodes.now.wall_ms, ahead_ms), 1):
        request = append(nodes, sequence, issued_ms, first=True)
        (part,) = nodes.request(request)
        assert isinstance(part, ExecuteResponse)
        (again,) = nodes.request(append(nodes, sequence, issued_ms, first=False), "n2")
        assert isinstance(again, ExecuteResponse)
        assert again.results == part.results
    assert nodes.value(b"k") == b"xxx"


def test_a_request_from_before_a_clock_correction_is_not_applied_again() -> None:
    nodes = RaftNodes()
    issued_ms = nodes.now.wall_ms
    nodes.request(append(nodes, 1, issued_ms, first=True))
    nodes.now = Now(nodes.now.wall_ms + 3_600_000, nodes.now.mono_ms)
    nodes.pass_ms(4_000)
    nodes.put(b"k", b"new")  # Group time follows the clock, and the session expires.
    correct_clocks(nodes)
    (part,) = nodes.request(append(nodes, 1, issued_ms, first=False))
    assert isinstance(part, ExecuteResponse)
    assert part.results == [(SessionExpired(),)]
    assert nodes.value(b"k") == b"new"


def test_a_node_without_a_member_learns_the_group_time_from_the_leader() -> None:
    nodes = RaftNodes(nodes=4)
    key = nodes.key_on(absent=("n4",))
    nodes.put(key, b"v")
    correct_clocks(nodes, restart=True)
    (refused,) = nodes.put(key, b"w", at="n4")
    assert isinstance(refused, ErrorResponse)
    assert refused.failure.kind is ErrorKind.UNKNOWN
    (stored,) = nodes.put(key, b"w", at="n4")
    assert isinstance(stored, PutResponse)


@given(st.lists(st.integers(0, 9), max_size=600))
def test_request_ids_are_unique_and_stay_within_the_session_window(
    steps: list[int],
) -> None:
    ids = RequestIds(7)
    open_ids: list[tuple[int, int]] = []
    seen: set[tuple[int, int]] = set()
    for step in steps:
        if step < 7 or not open_ids:
            client, sequence, settled_below = ids.allocate()
            assert (client, sequence) not in seen
            seen.add((client, sequence))
            open_ids.append((client, sequence))
            mine = [s for c, s in open_ids if c == client]
            assert settled_below == min(mine)
            assert sequence - settled_below < limits.raft.SESSION_RESULTS_MAX
        else:
            ids.release(*open_ids.pop(step % len(open_ids)))


def test_each_run_has_its_own_client_ids() -> None:
    clients = {RequestIds(run_id).allocate()[0] for run_id in range(4)}
    assert len(clients) == 4
    assert 0 not in clients


def test_a_slow_request_blocks_only_its_own_client_id() -> None:
    ids = RequestIds(1)
    slow = ids.allocate()
    used = {slow[0]}
    for _ in range(3 * limits.raft.REQUEST_ID_WINDOW):
        client, sequence, _ = ids.allocate()
        used.add(client)
        ids.release(client, sequence)
    assert len(used) == 2
    ids.release(*slow[:2])
    ids.release(99, 1)  # An ID that was not allocated here is ignored.
