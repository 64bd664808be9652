"""The same stories against real nodes in one process: doors and Raft fit together."""

import pytest

from dynakv.api.redis.commands.scripting import EXTEND
from dynakv.core.topology.layout import Layout, Mode
from dynakv.node.messages import entries_in
from tests.api.redis.commands.test_atomic import plain
from tests.support.cluster import Cluster
from tests.support.raft_cluster import RaftNodes
from tests.support.redis import FakeNode, World
from tests.support.redis_replies import STORIES, Err

PATIENCE_MS = 10_000
LONG = "9" * 18  # ms


class Tagged(RaftNodes):
    """Three nodes whose Raft keyspace has hash tags."""

    def __init__(self) -> None:
        Cluster.__init__(self, 3, mode=Mode.RAFT, hash_tags=True)


class Door(FakeNode):
    """An inbox of one of these nodes, each message at the next one: most are no leader."""

    def __init__(self) -> None:
        super().__init__()
        self.cluster = Tagged()
        self._asked = 0

    def layout(self) -> Layout:
        return self.cluster.layout

    def answer(self, place: int = 0) -> None:
        self.waiting.rotate(-place)
        message, answer = self.waiting.popleft()
        self.waiting.rotate(place)
        self._asked += 1
        call = self.cluster.submit(message, f"n{self._asked % 3 + 1}")
        self.cluster.run()
        waited_ms = 0
        while sum(len(p.entries) for p in self.cluster.parts(call)) < entries_in(message):  # type: ignore[attr-defined]
            assert waited_ms < PATIENCE_MS, message
            self.cluster.pass_ms(50)
            waited_ms += 50
        for part in self.cluster.parts(call):
            answer(part)  # type: ignore[arg-type]


@pytest.fixture(scope="module")
def door() -> Door:
    return Door()


@pytest.mark.parametrize("name", [*STORIES])
def test_the_replies_are_those_of_redis(door: Door, name: str) -> None:
    world = World(door)
    world.now_ms = door.cluster.now.wall_ms
    client = world.client()
    client.say("FLUSHDB")
    for command, reply in STORIES[name]:
        found = plain(client.say(command))
        assert found == reply, command
        assert isinstance(found, Err) is isinstance(reply, Err), command


@pytest.mark.parametrize(
    ("before", "command", "reply"),
    [
        ("SETRANGE {t}a 1500000 x", "RENAME {t}a {t}b", b"OK"),
        ("SETRANGE {t}a 1500000 x", "COPY {t}a {t}b REPLACE", 1),
        ("SET {t}a x PX 60000", f"EVALSHA {EXTEND.decode()} 1 {{t}}a x {LONG} 0", "expires_at_ms"),
    ],
)
def test_what_a_neighbour_asks_fails_nobody(
    door: Door, before: str, command: str, reply: object
) -> None:
    world = World(door)
    world.now_ms = door.cluster.now.wall_ms
    one, other = world.client(), world.client()
    one.say("FLUSHDB")
    one.say(before)
    one.send_all(command)
    world.turns()
    door.answer()  # what it does next leaves together with the others' commands
    other.send_all("INCR n", "INCR m")
    world.run()
    assert other.replies() == [1, 1]
    (found,) = one.replies()
    assert reply in str(found) if isinstance(reply, str) else found == reply
