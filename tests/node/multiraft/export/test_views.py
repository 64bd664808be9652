"""An export shows a Raft group at one log index, or reports that its view is lost."""

import pytest

from dynakv import limits
from dynakv.core.store.operations import ScanRecords
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ErrorResponse, PutRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.raft import ForwardExportRequest
from tests.support.export import GroupExport
from tests.support.raft_cluster import RaftNodes

KEYS = [b"key%02d" % i for i in range(20)]
OLD = dict.fromkeys(KEYS, b"old")


def filled(**config: object) -> RaftNodes:
    """Return a cluster with one group, which n2 leads and which needs five pages."""
    nodes = RaftNodes(groups=1, config={"raft_page_rows": 4, **config})
    write(nodes, b"old")
    nodes.move_leader(KEYS[0], "n2")
    return nodes


def write(nodes: RaftNodes, value: bytes | None, keys: list[bytes] = KEYS, at: str = "n1") -> None:
    (response,) = nodes.request(PutRequest("default", keys, [value] * len(keys)), at)
    assert not isinstance(response, ErrorResponse), response


def open_views(nodes: RaftNodes) -> int:
    return len(nodes.groups("n2")[0].export_scans)


@pytest.mark.parametrize("at", ["n1", "n2"])
def test_writes_during_the_export_are_not_visible(at: str) -> None:
    nodes = filled()
    export = GroupExport(nodes).step(at)
    write(nodes, b"new", KEYS[::2])
    write(nodes, None, KEYS[15:])
    export.step(at)
    write(nodes, b"newer", [b"a", *KEYS, b"key10+", b"z"])
    assert export.finish(at) == OLD
    assert len(export.raft_indexes) == 1
    assert not open_views(nodes)


def test_a_write_that_is_on_its_way_to_the_disk_is_exported_completely() -> None:
    nodes = filled()
    export = GroupExport(nodes)
    nodes.hold_disk("n2")
    nodes.submit(PutRequest("default", KEYS, [b"new"] * len(KEYS)))
    nodes.run()
    call = nodes.submit(export.request())
    nodes.run()
    nodes.release_disk("n2")
    nodes.wait_until(lambda: nodes.responses_to(call))
    export.accept(*nodes.responses_to(call))
    assert export.finish() == dict.fromkeys(KEYS, b"new")


def test_the_group_writes_nothing_while_a_page_is_read() -> None:
    nodes = filled()
    export = GroupExport(nodes).step()
    nodes.hold_disk("n2")
    nodes.submit(export.request())
    nodes.run()
    nodes.submit(PutRequest("default", KEYS, [b"new"] * len(KEYS)))
    nodes.run()
    # A real disk reads in other threads, so a scan could otherwise see an unreported write.
    assert [type(request.message) for request in nodes.held_disks["n2"]] == [ScanRecords]
    nodes.release_disk("n2")
    assert nodes.value(KEYS[0]) == b"new"
    assert export.finish() == OLD


def test_the_view_survives_a_change_of_leader_and_of_the_serving_node() -> None:
    nodes = filled()
    export = GroupExport(nodes).step("n1")
    nodes.move_leader(KEYS[0], "n3")
    write(nodes, b"new")
    assert export.step("n2").finish("n3") == OLD


def test_a_deposed_leader_opens_no_view() -> None:
    nodes = filled()
    nodes.move_leader(KEYS[0], "n2")
    nodes.cut_off("n2")
    assert isinstance(GroupExport(nodes).fetch("n2"), ErrorResponse)


def test_only_the_latest_page_can_be_repeated() -> None:
    nodes = filled()
    export = GroupExport(nodes).step()
    second, page = export.cursor, export.fetch()
    write(nodes, b"new")
    assert export.fetch("n3") == page
    export.accept(page)
    export.step().cursor = second
    assert export.is_lost()


def test_a_lost_request_is_retryable_and_keeps_the_view() -> None:
    nodes = filled()
    export = GroupExport(nodes).step()
    nodes.failing["n2", ForwardExportRequest] = FailureReason.CONNECTION_LOST
    response = export.fetch()
    assert isinstance(response, ErrorResponse)
    assert response.failure.kind is ErrorKind.UNAVAILABLE
    nodes.failing.clear()
    assert export.finish() == OLD


@pytest.mark.parametrize("fault", ["restart", "cut_off"])
def test_the_group_is_exported_again_after_the_node_with_the_view_fails(fault: str) -> None:
    nodes = filled()
    export = GroupExport(nodes).step()
    getattr(nodes, fault)("n2")
    assert export.is_lost()
    assert GroupExport(nodes).finish() == OLD


def test_the_view_is_lost_if_its_member_installs_a_snapshot() -> None:
    nodes = filled(raft_log_entries_max=4, raft_log_entries_kept=2)
    export = GroupExport(nodes).step()
    nodes.move_leader(KEYS[0], "n1")
    nodes.cut_off("n2")
    for _ in range(10):
        write(nodes, b"new")
    nodes.reconnect("n2")
    nodes.wait_until(lambda: nodes.groups("n2")[0].state.generation)
    assert export.is_lost()


def test_an_idle_view_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.raft, "EXPORT_VIEW_IDLE_MS", 300)
    nodes = filled()
    export = GroupExport(nodes).step()
    nodes.pass_ms(500)
    assert not open_views(nodes)
    assert export.is_lost()


def test_the_largest_view_is_closed_if_the_views_use_too_much_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits.raft, "EXPORT_VIEWS_BYTES_MAX", 500)
    nodes = filled()
    early = GroupExport(nodes).step()
    write(nodes, b"new")
    late = GroupExport(nodes).step()
    nodes.pass_ms(200)
    assert early.is_lost()
    assert late.finish() == dict.fromkeys(KEYS, b"new")


def test_a_new_view_replaces_the_least_recently_used_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.raft, "EXPORT_VIEWS_MAX", 2)
    nodes = filled()
    active, abandoned = GroupExport(nodes).step(), GroupExport(nodes).step()
    nodes.pass_ms(10)
    active.step()
    GroupExport(nodes).step()
    assert abandoned.is_lost()
    assert active.finish() == OLD


def test_a_malformed_cursor_is_rejected() -> None:
    export = GroupExport(filled())
    export.cursor = b"short"
    response = export.fetch()
    assert isinstance(response, ErrorResponse)
    assert response.failure.kind is ErrorKind.INVALID
    export.cursor = b"\xff" * 20
    assert export.is_lost()
