"""A door whose default keyspace is in Raft mode: commands mean what they mean, no Raft."""

from msgspec.structs import replace

from dynakv.core.statemachine.commands import SessionExpired
from dynakv.node.messages.raft import Executed
from tests.support.raft_groups import RaftGroups, raft_layout
from tests.support.redis import FakeNode, World


class RaftNode(FakeNode):
    """An inbox with `RaftGroups` behind it."""

    def __init__(self, *, hash_tags: bool = True, default_ttl_ms: int = 0) -> None:
        super().__init__()
        self.the_layout = raft_layout("default", hash_tags=hash_tags, default_ttl_ms=default_ttl_ms)
        self.groups = RaftGroups(self.the_layout)
        self.forgets = False  # what it did when it is asked again, as after a lost answer

    def told(self, part: object) -> object:
        if not (self.forgets and isinstance(part, Executed)):
            return part
        return replace(part, results=[(SessionExpired(),) * len(some) for some in part.results])

    def value(self, key: bytes) -> bytes | None:
        record = self.groups.find("default", key)
        return None if record is None else record.value


class RaftWorld(World):
    """A door on such a node."""

    def __init__(self, *, hash_tags: bool = True, default_ttl_ms: int = 0) -> None:
        self.raft = RaftNode(hash_tags=hash_tags, default_ttl_ms=default_ttl_ms)
        super().__init__(self.raft)

    def sleep(self, ms: int) -> None:
        """Let time go by everywhere."""
        self.now_ms += ms
        self.raft.groups.now_ms += ms
