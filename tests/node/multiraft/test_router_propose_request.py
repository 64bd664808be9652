"""Tests for `ProposeRequest`: completed commands are reported, and the others are retried."""

from dynakv.core.statemachine.commands import OperationResult, Put, RaftCommand
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.raft import ForwardProposeRequest, ForwardProposeResponse, RaftResult
from dynakv.node.multiraft.router import ProposeRequest
from tests.support.raft_cluster import RaftNodes

CONTEXT = RaftNodes().nodes["n1"].context
PLACEMENT = CONTEXT.topology.by_name["default"]


class Caller:
    def __init__(self) -> None:
        self.ran: list[int] = []
        self.failures: list[tuple[list[int], ErrorKind]] = []

    def done(self, entries: list[int], results: list[tuple[OperationResult, ...]]) -> None:
        assert len(results) == len(entries)
        self.ran += entries

    def failed(self, entries: list[int], failure: Failure, leader: str) -> None:
        assert leader == "n3"
        self.failures.append((entries, failure.kind))


def make_request(caller: Caller) -> ProposeRequest:
    commands = {entry: RaftCommand(0, 0, (Put(b"k", b"v"),), 1, entry) for entry in (3, 5, 8)}
    return ProposeRequest(CONTEXT, PLACEMENT, 4, 1_000, commands, caller.done, caller.failed)


def test_only_commands_without_a_result_are_retried() -> None:
    caller = Caller()
    request = make_request(caller)
    assert len(request.build_message().commands) == 3
    statuses = [RaftResult.OK, RaftResult.BUSY, RaftResult.UNKNOWN]
    assert request.handle_response(ForwardProposeResponse(statuses, [(), (), ()], "n2")) == (
        RaftResult.UNKNOWN,
        "n2",
    )
    assert caller.ran == [3]
    again = request.build_message()
    assert isinstance(again, ForwardProposeRequest)
    assert [command.sequence for command in again.commands] == [5, 8]
    assert (
        request.handle_response(ForwardProposeResponse([RaftResult.OK] * 2, [(), ()], "n2"))[0]
        is RaftResult.OK
    )
    assert caller.ran == [3, 5, 8]


def test_the_failure_says_whether_the_commands_may_have_been_applied() -> None:
    for maybe_applied, last, kind in (
        (True, RaftResult.BUSY, ErrorKind.UNKNOWN),
        (False, RaftResult.BUSY, ErrorKind.EXHAUSTED),
        (False, RaftResult.NOT_LEADER, ErrorKind.UNAVAILABLE),
        (False, None, ErrorKind.UNAVAILABLE),
    ):
        caller = Caller()
        request = make_request(caller)
        request.maybe_applied, request.last_status = maybe_applied, last
        request.fail("n3")
        assert caller.failures == [([3, 5, 8], kind)]


def test_results_after_the_deadline_are_not_reported() -> None:
    caller = Caller()
    request = make_request(caller)
    request.build_message()
    request.finished = True
    request.handle_response(ForwardProposeResponse([RaftResult.OK] * 3, [(), (), ()], ""))
    assert caller.ran == []
