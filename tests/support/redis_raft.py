"""A test harness whose default keyspace is in Raft mode. It runs the state machine without Raft."""

from msgspec.structs import replace

from dynakv.core.statemachine.commands import SessionExpired
from dynakv.node.messages.client import ClientResponse, ExecuteResponse
from tests.support.raft_groups import RaftGroups, raft_layout
from tests.support.redis import FakeNode, Harness


class FakeRaftNode(FakeNode):
    """A fake node that executes requests with `RaftGroups`."""

    def __init__(self, *, hash_tags: bool = True, default_ttl_ms: int = 0) -> None:
        super().__init__()
        self.current_layout = raft_layout(
            "default", hash_tags=hash_tags, default_ttl_ms=default_ttl_ms
        )
        self.groups = RaftGroups(self.current_layout)
        # Report every result as expired, as for a request that is retried after its result was
        # evicted.
        self.loses_results = False

    def alter_response(self, response: ClientResponse) -> ClientResponse:
        if not (self.loses_results and isinstance(response, ExecuteResponse)):
            return response
        return replace(
            response, results=[(SessionExpired(),) * len(results) for results in response.results]
        )

    def value(self, key: bytes) -> bytes | None:
        record = self.groups.find("default", key)
        return None if record is None else record.value


class RaftHarness(Harness):
    """A harness whose node is a `FakeRaftNode`."""

    def __init__(self, *, hash_tags: bool = True, default_ttl_ms: int = 0) -> None:
        self.raft_node = FakeRaftNode(hash_tags=hash_tags, default_ttl_ms=default_ttl_ms)
        super().__init__(self.raft_node)

    def sleep(self, ms: int) -> None:
        """Advance the clocks of the server and of the shard groups."""
        self.now_ms += ms
        self.raft_node.groups.now_ms += ms
