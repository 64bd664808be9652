"""An in-memory cluster of real nodes whose `default` keyspace uses Raft."""

from collections.abc import Callable, Mapping

from dynakv.core.store import metadata
from dynakv.core.topology.layout import Mode
from dynakv.node.messages.client import GetRequest, GetResponse, PutRequest
from dynakv.node.multiraft.group import RaftGroup
from dynakv.node.state.tasks import TaskStatus
from tests.support.cluster import Cluster, put_response_of


class RaftNodes(Cluster):
    """A cluster with three nodes by default, in which every group has elected a leader."""

    def __init__(
        self, *, nodes: int = 3, config: Mapping[str, object] | None = None, **settings: object
    ) -> None:
        super().__init__(nodes, mode=Mode.RAFT, config=config, **settings)  # type: ignore[arg-type]

    def group_of(self, key: bytes) -> int:
        return self.nodes["n1"].context.topology.by_name["default"].groups_of([key])[0]

    def groups(self, node_id: str) -> dict[int, RaftGroup]:
        """Return a node's active groups of the keyspace `default`, by group number."""
        groups = self.nodes[node_id].raft.host.groups.items()
        return {
            number: group for (keyspace, number), group in groups if keyspace == self.keyspace_id
        }

    def member(self, node_id: str, key: bytes) -> RaftGroup:
        groups = self.nodes[node_id].raft.host.groups
        return groups[self.keyspace_id, self.group_of(key)]

    def leader(self, key: bytes) -> str:
        """Return the reachable node that leads a key's group in the highest term."""
        group_id = (self.keyspace_id, self.group_of(key))
        members = [n for n, node in self.nodes.items() if group_id in node.raft.host.groups]
        leaders = [
            n for n in members if n not in self.unreachable and self.member(n, key).is_leader
        ]
        return max(leaders, key=lambda n: self.member(n, key).raft.member.term)

    def move_leader(self, key: bytes, node_id: str) -> int:
        """Transfer the leadership of a key's group to a node, and return the group's number."""
        group = self.group_of(key)
        self.nodes[node_id].take_leadership(self.keyspace_id, group, self.clock_of(node_id))
        self.run()
        assert self.leader(key) == node_id
        return group

    def followers(self, key: bytes) -> list[str]:
        leader = self.leader(key)
        return [node_id for node_id in self.nodes if node_id != leader]

    def value(self, key: bytes, at: str = "n1") -> bytes | None:
        """Return the value that a linearizable read through node `at` finds, or None."""
        call = self.submit(GetRequest("default", [key], timeout_ms=8_000), at)
        self.run()
        for _ in range(80):
            if not self.responses_to(call):
                self.pass_ms(100)
        (found,) = self.responses_to(call)
        assert isinstance(found, GetResponse), found
        record = found.records[0]
        return None if record is None else record.value

    def put_and_wait(self, key: bytes, value: bytes, at: str) -> None:
        """Put a value, and advance time until the put has succeeded."""
        call = self.submit(PutRequest("default", [key], [value], timeout_ms=8_000), at)
        self.run()
        for _ in range(80):
            if not self.responses_to(call):
                self.pass_ms(100)
        put_response_of(self.responses_to(call))

    def mark_recovering(self, node_id: str, group_id: tuple[int, int]) -> str:
        """Restart a node with a group marked as salvage would, and return the key of the mark."""
        mark = metadata.group_key(metadata.RECOVERING, *group_id)
        self.disks[node_id].metadata[mark] = b"a damaged page"
        self.restart(node_id, starts=self.nodes[node_id].status().starts + 1)
        return mark

    def wait_until(self, condition: Callable[[], object]) -> None:
        """Advance time until the condition is true, for at most a minute."""
        for _ in range(600):
            if condition():
                return
            self.pass_ms(100)
        raise AssertionError("the condition did not become true within a minute")

    def wait_for_task(self, node_id: str, task_id: int) -> TaskStatus:
        """Advance time until a node's task has ended, and return its status."""

        def find_task() -> TaskStatus:
            tasks = self.nodes[node_id].context.tasks.statuses(self.now.mono_ms)
            return next(task for task in tasks if task.task_id == task_id)

        self.wait_until(lambda: find_task().state != "running")
        return find_task()

    def wait_until_recovered(self) -> None:
        """Advance time until no node has a Raft member that is stopped or rejoining."""
        hosts = [node.raft.host for node in self.nodes.values()]
        self.wait_until(lambda: not any(host.stopped for host in hosts))

    def cut_off(self, node_id: str) -> None:
        """Partition a node from all other nodes, in both directions."""
        self.unreachable.add(node_id)
        for other in self.nodes:
            if other != node_id:
                self.cut_pairs.add((node_id, other))

    def reconnect(self, node_id: str) -> None:
        self.unreachable.discard(node_id)
        self.cut_pairs = {pair for pair in self.cut_pairs if pair[0] != node_id}
