"""The order of the repair queue, and the progress reports of background tasks."""

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.state.tasks import RepairQueue, TaskKind, Tasks

N2, N3 = NodeId("n2"), NodeId("n3")


def test_the_repair_queue_is_first_in_first_out_without_duplicates() -> None:
    queue = RepairQueue()
    queue.add(7, 1, N2)
    queue.add(7, 0, N3)
    queue.add(7, 1, N2)
    assert len(queue) == 2
    assert (7, 1, N2) in queue
    assert [queue.take(), queue.take(), queue.take()] == [(7, 1, N2), (7, 0, N3), None]
    assert (7, 1, N2) not in queue


def test_a_group_can_be_queued_once_for_each_peer() -> None:
    queue = RepairQueue()
    queue.add(7, 1, N2)
    queue.add(7, 1, N3)
    assert len(queue) == 2


def test_removing_a_keyspace_keeps_the_entries_of_other_keyspaces() -> None:
    queue = RepairQueue()
    queue.add(7, 1, N2)
    queue.add(8, 1, N2)
    queue.remove_keyspace(7)
    assert [queue.take(), queue.take()] == [(8, 1, N2), None]


def test_a_task_reports_its_progress_and_then_its_success_or_failure() -> None:
    tasks = Tasks()
    one = tasks.begin(TaskKind.ANTI_ENTROPY, "with n2", 10, 1_000)
    two = tasks.begin(TaskKind.MERKLE_REBUILD, "all", 5, 1_500)
    one.done, one.bytes = 4, 77
    first, second = tasks.statuses(3_000)
    assert (first.state, first.done, first.total, first.bytes) == ("running", 4, 10, 77)
    assert (first.age_ms, first.duration_ms, first.remaining_ms) == (2_000, 0, 3_000)
    assert (second.remaining_ms, second.reason) == (0, "")
    tasks.end(one, 4_000)
    tasks.end(two, 4_500, "no peer")
    statuses = {status.task_id: status for status in tasks.statuses(9_000)}
    assert (statuses[one.task_id].state, statuses[one.task_id].duration_ms) == ("done", 3_000)
    assert (statuses[two.task_id].state, statuses[two.task_id].reason) == ("failed", "no peer")
    assert statuses[one.task_id].remaining_ms == 0


def test_frequent_tasks_do_not_push_other_kinds_out_of_the_list() -> None:
    tasks = Tasks()
    tasks.end(tasks.begin(TaskKind.REPAIR, "with n2", 0, 0), 0)
    for _ in range(2 * limits.repair.FINISHED_TASKS_MAX):
        tasks.end(tasks.begin(TaskKind.CLEANUP, "", 0, 0), 0)
    statuses = tasks.statuses(0)
    assert statuses[0].kind == "repair"
    assert [status.task_id for status in statuses] == sorted(f.task_id for f in statuses)


def test_only_the_last_ended_tasks_are_kept() -> None:
    tasks = Tasks()
    for _ in range(limits.repair.FINISHED_TASKS_MAX + 5):
        tasks.end(tasks.begin(TaskKind.ANTI_ENTROPY, "", 0, 0), 0)
    ids = [status.task_id for status in tasks.statuses(0)]
    assert ids == list(range(6, limits.repair.FINISHED_TASKS_MAX + 6))
