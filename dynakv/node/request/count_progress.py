"""The sequence of client requests that counts the keys of a range exactly.

The replicas first count a few shard groups per `CountRequest` (`node/coordinator/count.py`); in a
Raft keyspace, one group's leader does (`node/multiraft/requests.py`). The groups that this leaves
unresolved are then listed without their values, and the pages are counted.
The gRPC method `Count` and the Redis command `DBSIZE` both follow this sequence.
"""

from msgspec import Struct

from dynakv.node.messages.client import CountRequest, CountResponse, ListRequest, ListResponse


class CountProgress(Struct, array_like=True):
    """The part of a count that remains to be done. Any node can continue from it."""

    next_group: int | None = 0  # The first group that the replicas have not been asked to count.
    groups_to_list: list[int] = []
    after: bytes | None = None  # The key up to which `groups_to_list` have been listed.

    @property
    def is_complete(self) -> bool:
        """True if all keys have been counted."""
        return self.next_group is None and not self.groups_to_list

    @property
    def groups_counted(self) -> int:
        """The number of shard groups that have been counted, or 0 once all have been tried."""
        return 0 if self.next_group is None else self.next_group - len(self.groups_to_list)

    def next_request(
        self, keyspace: str, start: bytes = b"", end: bytes | None = None, timeout_ms: int = 0
    ) -> CountRequest | ListRequest:
        """Return the next request of a count from `start` (inclusive) to `end` (exclusive)."""
        if self.next_group is not None:
            return CountRequest(keyspace, self.next_group, timeout_ms, start, end)
        return ListRequest(
            keyspace,
            start,
            end,
            self.after,
            keys_only=True,
            timeout_ms=timeout_ms,
            groups=self.groups_to_list,
        )

    def advance(self, response: CountResponse | ListResponse) -> int:
        """Process the response to `next_request`, and return the number of keys that it adds."""
        if isinstance(response, CountResponse):
            self.next_group = response.next
            self.groups_to_list = self.groups_to_list + response.diverged_groups
            return response.keys
        self.after = response.next
        if response.next is None:
            self.groups_to_list = []
        return len(response.records)
