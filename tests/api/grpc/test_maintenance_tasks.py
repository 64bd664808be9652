"""The Maintenance methods that list background tasks and control repair."""

import asyncio

import pytest

from dynakv.api.grpc.maintenance import TaskMethods
from dynakv.errors import UsageError
from dynakv.node.state.tasks import TaskStatus
from dynakv.v1 import tasks_pb2 as pb
from tests.support.rpc import FakeNodeHandle


class FakeAdmin(FakeNodeHandle):
    """A fake node with one task in each state, which records repair calls."""

    def __init__(self) -> None:
        super().__init__()
        self.repairs: list[tuple[int | None, int | None]] = []
        self.paused = False

    def tasks(self) -> tuple[list[TaskStatus], bool]:
        states = ("done", "failed", "running")
        tasks = [
            TaskStatus(i, "repair", "with n2", state, i, 9, 77, 1_000, 500, 250, "why")
            for i, state in enumerate(states)
        ]
        return tasks, self.paused

    def start_repair(self, keyspace_id: int | None, group: int | None) -> list[int]:
        self.repairs.append((keyspace_id, group))
        return [4, 5]

    def accept_data_loss(self, keyspace_id: int | None) -> int:
        self.repairs.append((keyspace_id, None))
        return 37

    def accept_raft_data_loss(self, keyspace_id: int | None) -> int:
        return 0 if keyspace_id is None else 6

    def pause_repair(self, *, paused: bool) -> None:
        self.paused = paused


def test_every_task_is_listed_with_all_its_fields() -> None:
    response = asyncio.run(TaskMethods(FakeAdmin(), FakeAdmin()).list(pb.ListTasksRequest(), None))  # type: ignore[arg-type]
    assert response.node_id == "n1"
    assert [task.state for task in response.tasks] == [
        pb.TASK_STATE_DONE,
        pb.TASK_STATE_FAILED,
        pb.TASK_STATE_RUNNING,
    ]
    task = response.tasks[1]
    assert (task.task_id, task.kind, task.subject, task.reason) == (1, "repair", "with n2", "why")
    assert (task.done, task.total, task.bytes) == (1, 9, 77)
    assert (task.age_ms, task.duration_ms, task.remaining_ms) == (1_000, 500, 250)


def test_repair_covers_everything_one_keyspace_or_one_group() -> None:
    node = FakeAdmin()
    tasks = TaskMethods(node, node)  # type: ignore[arg-type]
    keyspace_id = int(node.the_layout.keyspaces[0].keyspace_id)
    for request in (
        pb.StartRepairRequest(),
        pb.StartRepairRequest(keyspace="default"),
        pb.StartRepairRequest(keyspace="default", group=0),
    ):
        assert list(asyncio.run(tasks.repair(request, None)).task_ids) == [4, 5]
    assert node.repairs == [(None, None), (keyspace_id, None), (keyspace_id, 0)]


@pytest.mark.parametrize(
    ("request_", "words"),
    [
        (
            pb.StartRepairRequest(keyspace="no"),
            "keyspace 'no' does not exist; there are: default",
        ),
        (pb.StartRepairRequest(keyspace="default", group=4), "no group 4. Its groups are 0 to 3"),
        (pb.StartRepairRequest(group=1), "group 1 was given without a keyspace"),
    ],
)
def test_an_unknown_keyspace_or_group_is_named_in_the_error(
    request_: pb.StartRepairRequest, words: str
) -> None:
    with pytest.raises(UsageError, match=words):
        asyncio.run(TaskMethods(FakeAdmin(), FakeAdmin()).repair(request_, None))  # type: ignore[arg-type]


def test_repair_is_paused_and_resumed() -> None:
    node = FakeAdmin()
    tasks = TaskMethods(node, node)  # type: ignore[arg-type]
    for paused in (True, False):
        asyncio.run(tasks.pause(pb.PauseRepairRequest(paused=paused), None))
        response = asyncio.run(tasks.list(pb.ListTasksRequest(), None))
        assert response.repair_paused is paused


def test_a_loss_is_accepted_in_all_keyspaces_or_in_one() -> None:
    node = FakeAdmin()
    tasks = TaskMethods(node, node)  # type: ignore[arg-type]
    keyspace_id = int(node.the_layout.keyspaces[0].keyspace_id)
    for request in (pb.AcceptDataLossRequest(), pb.AcceptDataLossRequest(keyspace="default")):
        response = asyncio.run(tasks.accept_data_loss(request, None))
        assert (response.node_id, response.groups) == ("n1", 37)
        assert response.raft_task_id == (6 if request.keyspace else 0)
    assert node.repairs == [(None, None), (keyspace_id, None)]
    with pytest.raises(UsageError, match="keyspace 'x' does not exist"):
        asyncio.run(tasks.accept_data_loss(pb.AcceptDataLossRequest(keyspace="x"), None))
