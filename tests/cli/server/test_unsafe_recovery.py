"""Tests for the steps and the output of `dynakv unsafe-recover`."""

import asyncio
import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from dynakv.cli.server.unsafe_recovery import run_unsafe_recovery
from dynakv.core.topology.layout import (
    KeyspaceSettings,
    Layout,
    Leave,
    Member,
    Mode,
    NodeId,
    encode,
    first_layout,
)
from dynakv.errors import UsageError
from dynakv.storage import unsafe_recovery
from dynakv.storage.sqlite.store import Store

MEMBERS = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in range(1, 6)]
SETTINGS = [
    KeyspaceSettings("default", groups=16),
    KeyspaceSettings("log", Mode.RAFT, groups=16),
]
LAYOUT = first_layout(MEMBERS, SETTINGS)
ALREADY_DONE = r"already belongs to cluster \w+; nothing was changed"


def node(path: Path, node_id: str, layout: Layout = LAYOUT) -> Path:
    async def make() -> None:
        await (await Store.open(path / node_id, node_id, encode(layout))).close()

    asyncio.run(make())
    return path / node_id


def test_a_dry_run_reports_the_possible_loss_and_changes_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    first = node(tmp_path, "n1")
    before = unsafe_recovery.read_state(first)
    run_unsafe_recovery(first, "n3, n4,n5", None, accept_loss=False)
    output = capsys.readouterr().err
    assert "Lost nodes: n3, n4, n5. Survivors: n1, n2." in output
    assert "keyspace default (leaderless), 16 shard groups\n" in output
    assert "keyspace log (in Raft mode), 16 shard groups\n" in output
    assert ": no write that was acknowledged by a quorum is lost" in output
    assert ": acknowledged writes that only the lost nodes had are lost" in output
    assert ": committed entries that only the lost nodes had are lost" in output
    assert ": all data is lost, because no replica is left" in output
    # A new directory has no Raft state, so another survivor's copy is used where one exists.
    assert "n1 has lost its Raft state in" in output
    assert "nothing was changed" in output
    assert unsafe_recovery.read_state(first) == before


def test_all_survivors_get_the_layout_of_the_first(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    first, second = node(tmp_path, "n1"), node(tmp_path, "n2")
    run_unsafe_recovery(first, "n3,n4,n5", None, accept_loss=True)
    output = capsys.readouterr().err
    (file,) = first.glob("recovery-*")
    assert f"Now copy {file} to n2" in output
    assert f"dynakv unsafe-recover --data-dir DIR --layout {file.name} --accept-loss" in output
    before = unsafe_recovery.read_state(second)
    with pytest.raises(UsageError, match="add --accept-loss"):
        run_unsafe_recovery(second, None, file, accept_loss=False)
    assert unsafe_recovery.read_state(second) == before
    run_unsafe_recovery(second, None, file, accept_loss=True)
    assert "Node n2 now belongs to cluster" in capsys.readouterr().err
    assert unsafe_recovery.read_state(second).layout == unsafe_recovery.read_state(first).layout
    run_unsafe_recovery(second, None, file, accept_loss=True)
    assert re.search(ALREADY_DONE, capsys.readouterr().err)


def test_repeating_the_command_prints_the_next_steps_and_changes_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    first = node(tmp_path, "n1")
    (first / "recovery-0000000000000001").write_text("left over from an interrupted attempt")
    run_unsafe_recovery(first, "n3,n4,n5", None, accept_loss=True)
    (file,) = first.glob("recovery-*")
    done = unsafe_recovery.read_state(first)
    capsys.readouterr()
    run_unsafe_recovery(first, "n3,n4,n5", None, accept_loss=True)
    output = capsys.readouterr().err
    assert re.search(ALREADY_DONE, output)
    assert f"Now copy {file} to n2" in output
    assert unsafe_recovery.read_state(first) == done


def test_a_staged_ring_change_is_discarded_and_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    staged = replace(LAYOUT, staged=(Leave(NodeId("n2")),))
    run_unsafe_recovery(node(tmp_path, "n1", staged), "n3,n4,n5", None, accept_loss=True)
    assert "The staged or unfinished ring change is discarded" in (capsys.readouterr().err)
    assert unsafe_recovery.read_state(tmp_path / "n1").layout.staged == ()


def test_a_different_list_of_lost_nodes_is_not_treated_as_a_repetition(tmp_path: Path) -> None:
    first = node(tmp_path, "n1")
    run_unsafe_recovery(first, "n2,n3,n4,n5", None, accept_loss=True)
    with pytest.raises(UsageError, match="n3"):  # The first list was wrong, because n2 is alive.
        run_unsafe_recovery(first, "n3,n4,n5", None, accept_loss=True)


def test_recovery_is_rejected_while_a_member_is_running(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def answers(address: str, within_s: float) -> tuple[str, int]:
        return ("n4", LAYOUT.cluster_id) if address == MEMBERS[3].address else ("", 0)

    first = node(tmp_path, "n1")
    monkeypatch.setattr("dynakv.cli.server.unsafe_recovery.fetch_identity", answers)
    with pytest.raises(UsageError, match="these nodes are still running: n4"):
        run_unsafe_recovery(first, "n3,n4,n5", None, accept_loss=True)


def test_recovery_is_rejected_while_a_member_with_tls_is_running(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def probe(address: str, within_s: float) -> str:
        return "n4" if address == MEMBERS[3].address else "not-a-member"

    monkeypatch.setattr("dynakv.cli.server.unsafe_recovery.probe_node_id", probe)
    with pytest.raises(UsageError, match=r"these nodes are still running: n4\."):
        run_unsafe_recovery(node(tmp_path, "n1"), "n3,n4,n5", None, accept_loss=True)


def test_invalid_arguments_are_rejected_with_an_explanation(tmp_path: Path) -> None:
    first = node(tmp_path, "n1")
    for lost, file, message in (
        (None, None, "give exactly one of --lost and --layout"),
        ("n3", tmp_path, "give exactly one of --lost and --layout"),
        (" ,", None, "--lost must list at least one node"),
        ("n1,n3", None, "belongs to 'n1', so that node cannot be listed"),
        ("n3", None, "dynakv-admin remove n3"),
        ("n9", None, "'n9' is not a member"),
    ):
        with pytest.raises(UsageError, match=message):
            run_unsafe_recovery(first, lost, file, accept_loss=True)
