"""Tests that a Raft group that is marked as recovering is rebuilt from the other members."""

import pytest

from dynakv.core.record import make_record
from dynakv.core.statemachine.schema import STATE_KEY, data_keyspace, state_keyspace
from dynakv.core.store import metadata
from tests.support.raft_cluster import RaftNodes

KEY = b"k"


def recovery_tasks(nodes: RaftNodes, node_id: str) -> list[tuple[str, int, int, bool]]:
    tasks = nodes.nodes[node_id].context.tasks.statuses(nodes.now.mono_ms)
    return [
        (task.state, task.done, task.total, "a damaged page" in task.subject)
        for task in tasks
        if task.kind == "recovery"
    ]


@pytest.mark.parametrize("has_state", [True, False])
def test_a_marked_group_rejoins_while_the_other_groups_keep_running(has_state: bool) -> None:
    nodes = RaftNodes(groups=2, config={"recover_after_ms": 0})
    nodes.put(KEY, b"v")
    nodes.pass_ms(300)
    keyspace, group, disk = nodes.keyspace_id, nodes.group_of(KEY), nodes.disks["n3"]
    before = {number: member.raft.member.id for number, member in nodes.groups("n3").items()}
    del disk.rows[keyspace, group, KEY]
    for generation in (0, 1):
        old_row = make_record(b"old", b"v", 0, 1, 1)
        disk.rows[data_keyspace(keyspace, generation), group, b"old"] = old_row
    if not has_state:
        del disk.rows[state_keyspace(keyspace), group, STATE_KEY]
    nodes.cut_off("n3")
    mark = nodes.mark_recovering("n3", (keyspace, group))
    nodes.pass_ms(1_000)
    assert list(nodes.groups("n3")) == [1 - group]
    assert mark in disk.metadata
    status = nodes.nodes["n3"].status()
    assert (status.recovering_groups, status.recovering_raft_groups) == (0, 1)
    assert recovery_tasks(nodes, "n3") == [("running", 0, 1, True)]

    nodes.reconnect("n3")
    nodes.wait_until_recovered()
    assert recovery_tasks(nodes, "n3") == [("done", 1, 1, True)]
    assert not list(metadata.group_entries(disk.metadata, metadata.RECOVERING))
    assert not [row_key for row_key in disk.rows if row_key[2] == b"old"]
    assert nodes.groups("n3")[group].raft.member.id != before[group]
    assert nodes.groups("n3")[1 - group].raft.member.id == before[1 - group]
    nodes.move_leader(KEY, "n3")
    assert nodes.value(KEY, at="n3") == b"v"


@pytest.mark.parametrize("size", [1, 3])
def test_a_marked_meta_group_recovers_without_an_operator(size: int) -> None:
    nodes = RaftNodes(nodes=size, groups=1, config={"raft_balance_ms": 500})
    nodes.put(KEY, b"v")
    mark = nodes.mark_recovering("n1", (int(nodes.layout.meta.keyspace_id), 0))
    assert nodes.nodes["n1"].status().recovering_raft_groups == 1
    nodes.wait_until_recovered()
    assert mark not in nodes.disks["n1"].metadata
    nodes.move_meta_leader("n1")
    assert nodes.value(KEY) == b"v"
