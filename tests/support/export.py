"""A backup's reader of one shard group, for the in-memory clusters of `cluster.py`."""

from dynakv.core.record import Record
from dynakv.node.messages.client import ErrorResponse, ExportRequest, ExportResponse
from tests.support.cluster import Cluster


class GroupExport:
    """Fetches the pages of a group of the keyspace `default`, and checks that no key repeats."""

    def __init__(self, cluster: Cluster, group: int = 0) -> None:
        self.cluster = cluster
        self.group = group
        self.cursor = b""
        self.done = False
        self.records: dict[bytes, Record] = {}
        self.raft_indexes: set[int] = set()

    @property
    def values(self) -> dict[bytes, bytes | None]:
        return {key: record.value for key, record in self.records.items()}

    def request(self) -> ExportRequest:
        return ExportRequest("default", self.cluster.keyspace_id, self.group, self.cursor, 8_000)

    def fetch(self, at: str = "n1") -> ExportResponse | ErrorResponse:
        """Return the response for the current cursor, without advancing the cursor."""
        call = self.cluster.submit(self.request(), at)
        self.cluster.run()
        for _ in range(1_000):
            if not self.cluster.responses_to(call):
                self.cluster.pass_ms(10)
        (response,) = self.cluster.responses_to(call)
        assert isinstance(response, ExportResponse | ErrorResponse)
        return response

    def accept(self, page: object) -> None:
        assert isinstance(page, ExportResponse), page
        assert not page.view_lost
        for record in page.records:
            assert record.key not in self.records
            self.records[record.key] = record
        self.raft_indexes.add(page.raft_index)
        self.cursor, self.done = page.next_cursor, not page.next_cursor

    def step(self, at: str = "n1") -> "GroupExport":
        self.accept(self.fetch(at))
        return self

    def finish(self, at: str = "n1") -> dict[bytes, bytes | None]:
        while not self.done:
            self.step(at)
        return self.values

    def is_lost(self, at: str = "n1") -> bool:
        response = self.fetch(at)
        return isinstance(response, ExportResponse) and response.view_lost
