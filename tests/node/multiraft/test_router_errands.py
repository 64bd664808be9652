"""Claims about `dynakv.node.multiraft.router`: what is decided is answered, what is left goes on."""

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


def errand(caller: Caller) -> ProposeRequest:
    commands = {entry: RaftCommand(0, 0, (Put(b"k", b"v"),), 1, entry) for entry in (3, 5, 8)}
    return ProposeRequest(CONTEXT, PLACEMENT, 4, 1_000, commands, caller.done, caller.failed)


def test_only_what_was_not_decided_is_asked_again() -> None:
    caller = Caller()
    mine = errand(caller)
    assert len(mine.build_message().commands) == 3
    verdicts = [RaftResult.OK, RaftResult.BUSY, RaftResult.UNKNOWN]
    assert mine.handle_response(ForwardProposeResponse(verdicts, [(), (), ()], "n2")) == (
        RaftResult.UNKNOWN,
        "n2",
    )
    assert caller.ran == [3]
    again = mine.build_message()
    assert isinstance(again, ForwardProposeRequest)
    assert [command.sequence for command in again.commands] == [5, 8]
    assert (
        mine.handle_response(ForwardProposeResponse([RaftResult.OK] * 2, [(), ()], "n2"))[0]
        is RaftResult.OK
    )
    assert caller.ran == [3, 5, 8]


def test_the_failure_says_whether_anything_may_have_been_done() -> None:
    for perhaps, last, kind in (
        (True, RaftResult.BUSY, ErrorKind.UNKNOWN),
        (False, RaftResult.BUSY, ErrorKind.EXHAUSTED),
        (False, RaftResult.NOT_LEADER, ErrorKind.UNAVAILABLE),
        (False, None, ErrorKind.UNAVAILABLE),
    ):
        caller = Caller()
        mine = errand(caller)
        mine.maybe_applied, mine.last_status = perhaps, last
        mine.fail("n3")
        assert caller.failures == [([3, 5, 8], kind)]


def test_what_is_decided_after_the_deadline_is_told_to_nobody() -> None:
    caller = Caller()
    mine = errand(caller)
    mine.build_message()
    mine.finished = True
    mine.handle_response(ForwardProposeResponse([RaftResult.OK] * 3, [(), (), ()], ""))
    assert caller.ran == []
