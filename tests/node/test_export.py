"""Exports of shard groups in both modes, and the record of the last backup."""

from random import Random

import pytest

from dynakv import limits
from dynakv.core.topology.changes import ChangeRing, RecordBackup
from dynakv.core.topology.layout import Join, LastBackup, Leave, Member, Mode, NodeId
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import (
    ChangeResponse,
    ErrorResponse,
    ExportRequest,
    ExportResponse,
    PutRequest,
)
from dynakv.node.messages.replica import ReplicaScanRequest
from tests.support.cluster import Cluster, failure_of, put_response_of
from tests.support.export import GroupExport

KEYS = [b"key%02d" % i for i in range(40)]
MODES = [Mode.LEADERLESS, Mode.RAFT]


@pytest.mark.parametrize("mode", MODES)
def test_live_records_are_exported_with_their_stamps_and_expiries(mode: Mode) -> None:
    cluster = Cluster(mode=mode, groups=1)
    cluster.put(b"expired", b"v", ttls_ms=[10])
    cluster.pass_ms(20)
    expiry_ms = cluster.now.wall_ms + 60_000
    put = put_response_of(cluster.put(b"live", b"v", expiries_ms=[expiry_ms]))
    cluster.put(b"deleted", b"v")
    cluster.put(b"deleted", None)
    export = GroupExport(cluster)
    assert export.finish() == {b"live": b"v"}
    record = export.records[b"live"]
    assert (record.value_time, record.value_writer) == (put.times[0], put.writers[0])
    assert record.expiry_ms == expiry_ms


def test_a_leaderless_group_is_read_at_quorum() -> None:
    cluster = Cluster(groups=1)
    cluster.put(b"deleted", b"v")
    cluster.unreachable = {"n1"}
    cluster.put(b"deleted", None, "n2")
    cluster.put(b"missed", b"v", "n2")
    cluster.unreachable = {"n2", "n3"}
    assert isinstance(GroupExport(cluster).fetch("n1"), ErrorResponse)
    cluster.unreachable = {"n2"}
    assert GroupExport(cluster).finish("n1") == {b"missed": b"v"}


def test_invalid_requests_are_rejected() -> None:
    cluster = Cluster(groups=1)
    for request in (
        ExportRequest("default", cluster.keyspace_id ^ 1, 0),
        ExportRequest("default", cluster.keyspace_id, 1),
        ExportRequest("default", cluster.keyspace_id, 0, bytes(limits.api.KEY_BYTES_MAX + 1)),
    ):
        assert failure_of(cluster.request(request)).kind is ErrorKind.INVALID


@pytest.mark.parametrize("busy", [False, True])
def test_a_page_is_delayed_only_while_the_node_serves_clients(*, busy: bool) -> None:
    cluster = Cluster(groups=1)
    for node in ("n2", "n3"):
        cluster.hold(node, ReplicaScanRequest)
    export = GroupExport(cluster)
    call = cluster.submit(export.request())
    other = cluster.submit(export.request())  # Another export is not a client's load.
    if busy:
        cluster.put(b"key", b"v")
    cluster.pass_ms(10)
    for node in ("n2", "n3"):
        cluster.release(node)
    assert bool(cluster.responses_to(call)) != busy
    cluster.pass_ms(100)
    assert cluster.responses_to(call)
    assert cluster.responses_to(other)


class _BusyCluster:
    """A cluster that replaces n2 with n4 and restarts nodes, while a client rewrites all keys."""

    def __init__(self, mode: Mode, seed: int) -> None:
        config = {"raft_page_rows": 3, "repair_pause_ms": 0}
        self.cluster = Cluster(mode=mode, groups=1, config=config)
        self.random = Random(seed)
        self.version = self.acknowledged = 0
        self.write()
        changes = (Join(Member(NodeId("n4"), "127.0.0.1:4")), Leave(NodeId("n2")))
        (changed,) = self.cluster.request(ChangeRing(changes, apply=True))
        assert isinstance(changed, ChangeResponse)
        self.cluster.admit("n4")

    def write(self) -> None:
        self.version += 1
        put = PutRequest("default", KEYS, [b"%d" % self.version] * len(KEYS))
        parts = self.cluster.request(put)
        if parts and not any(isinstance(part, ErrorResponse) for part in parts):
            self.acknowledged = self.version

    def export(self) -> list[int]:
        """Export the group as a backup does, with faults between the pages."""
        cluster, export = self.cluster, GroupExport(self.cluster)
        while not export.done:
            page = export.fetch(self.random.choice(["n1", "n3"]))
            if isinstance(page, ExportResponse) and page.view_lost:
                export = GroupExport(cluster)
            elif isinstance(page, ExportResponse):
                export.accept(page)
            self.write()
            cluster.pass_ms(self.random.randrange(200))
            if self.random.random() < 0.04:
                cluster.restart(self.random.choice(["n3", "n4"]), starts=self.version + 1)
        assert sorted(export.records) == KEYS
        return [int(value or b"") for value in export.values.values()]


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=pytest.mark.nightly if seed else pytest.mark.slow)
        for seed in range(20)
    ],
)
def test_exports_during_a_ring_change_and_restarts_have_every_acknowledged_write(
    mode: Mode, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.api, "LIST_KEYS_MAX", 7)
    busy = _BusyCluster(mode, seed)
    for _ in range(200):
        acknowledged = busy.acknowledged
        versions = busy.export()
        assert min(versions) >= acknowledged
        # Each write is one log entry, so a view has the same version of every key.
        assert mode is not Mode.RAFT or len(set(versions)) == 1
        if busy.cluster.nodes["n1"].layout.change is None:
            return
    raise AssertionError("the ring change did not finish")


def test_every_node_reports_the_last_backup_also_after_a_restart() -> None:
    cluster = Cluster(groups=1)
    assert cluster.nodes["n1"].status().last_backup is None
    for node in list(cluster.nodes):
        backup = LastBackup(f"through {node}", cluster.now.wall_ms)
        (changed,) = cluster.request(RecordBackup(backup), node)
        assert isinstance(changed, ChangeResponse)
        assert {other.status().last_backup for other in cluster.nodes.values()} == {backup}
    for invalid in (
        LastBackup("", 1),
        LastBackup("x" * 129, 1),
        LastBackup("\n", 1),
    ):
        assert failure_of(cluster.request(RecordBackup(invalid))).kind is ErrorKind.INVALID
    for node in list(cluster.nodes):
        cluster.restart(node)
        assert cluster.nodes[node].status().last_backup == backup
