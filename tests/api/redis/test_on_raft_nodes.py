"""The command sequences of `redis_replies.py`, run against real Raft nodes in one process."""

import pytest

from dynakv.core.topology.layout import Layout, Mode
from dynakv.node.messages.client import count_entries
from tests.api.redis.commands.test_atomic import comparable
from tests.support.cluster import Cluster
from tests.support.raft_cluster import RaftNodes
from tests.support.redis import FakeNode, Harness
from tests.support.redis_replies import SEQUENCES, Err

TIMEOUT_MS = 10_000


class HashTagCluster(RaftNodes):
    """Three nodes whose Raft keyspace has hash tags."""

    def __init__(self) -> None:
        Cluster.__init__(self, 3, mode=Mode.RAFT, hash_tags=True)


class RoundRobinNode(FakeNode):
    """Forwards each request to the next node of the cluster, so most requests reach a follower."""

    def __init__(self) -> None:
        super().__init__()
        self.cluster = HashTagCluster()
        self._request_count = 0

    def layout(self) -> Layout:
        return self.cluster.layout

    def respond(self, index: int = 0) -> None:
        self.waiting.rotate(-index)
        message, answer = self.waiting.popleft()
        self.waiting.rotate(index)
        self._request_count += 1
        call = self.cluster.submit(message, f"n{self._request_count % 3 + 1}")
        self.cluster.run()
        waited_ms = 0
        while sum(len(p.entries) for p in self.cluster.responses_to(call)) < count_entries(message):  # type: ignore[attr-defined, misc]
            assert waited_ms < TIMEOUT_MS, message
            self.cluster.pass_ms(50)
            waited_ms += 50
        for part in self.cluster.responses_to(call):
            answer(part)  # type: ignore[arg-type]


@pytest.fixture(scope="module")
def node() -> RoundRobinNode:
    return RoundRobinNode()


@pytest.mark.parametrize("name", [*SEQUENCES])
def test_the_replies_are_those_of_redis(node: RoundRobinNode, name: str) -> None:
    harness = Harness(node)
    harness.now_ms = node.cluster.now.wall_ms
    client = harness.client()
    client.call("FLUSHDB")
    for command, reply in SEQUENCES[name]:
        found = comparable(client.call(command))
        assert found == reply, command
        assert isinstance(found, Err) is isinstance(reply, Err), command


@pytest.mark.parametrize(
    ("before", "command", "reply"),
    [
        ("SETRANGE {t}a 1500000 x", "RENAME {t}a {t}b", b"OK"),
        ("SETRANGE {t}a 1500000 x", "COPY {t}a {t}b REPLACE", 1),
    ],
)
def test_an_oversized_command_does_not_fail_others_in_its_batch(
    node: RoundRobinNode, before: str, command: str, reply: object
) -> None:
    harness = Harness(node)
    harness.now_ms = node.cluster.now.wall_ms
    one, other = harness.client(), harness.client()
    one.call("FLUSHDB")
    one.call(before)
    one.send_all(command)
    harness.run_callbacks()
    node.respond()  # the command's next request shares a batch with the other client's
    other.send_all("INCR n", "INCR m")
    harness.run()
    assert other.replies() == [1, 1]
    (found,) = one.replies()
    assert found == reply


def test_info_counts_the_keys_with_an_expiry(node: RoundRobinNode) -> None:
    harness = Harness(node)
    client = harness.client()
    harness.now_ms = node.cluster.now.wall_ms
    for command in ("FLUSHDB", "SET a 1", "SET b 1 EX 1000", "WATCH c"):
        client.call(command)
    for _ in range(3):  # The requests reach both leaders and followers.
        assert b"db0:keys=2,expires=1\r\n" in client.call("INFO keyspace")
