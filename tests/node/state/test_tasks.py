"""Claims about `dynakv.node.state.tasks`: each mark once, first come first taken.

What a node works on is told with progress and an estimate.
"""

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.state.tasks import RepairQueue, TaskKind, Tasks

N2, N3 = NodeId("n2"), NodeId("n3")


def test_marks_are_taken_in_the_order_in_which_they_came_each_once() -> None:
    wanted = RepairQueue()
    wanted.add(7, 1, N2)
    wanted.add(7, 0, N3)
    wanted.add(7, 1, N2)
    assert len(wanted) == 2
    assert (7, 1, N2) in wanted
    assert [wanted.take(), wanted.take(), wanted.take()] == [(7, 1, N2), (7, 0, N3), None]
    assert (7, 1, N2) not in wanted


def test_a_group_can_be_wanted_with_each_of_its_peers() -> None:
    wanted = RepairQueue()
    wanted.add(7, 1, N2)
    wanted.add(7, 1, N3)
    assert len(wanted) == 2


def test_the_marks_of_a_dropped_keyspace_are_gone_and_the_others_stay() -> None:
    wanted = RepairQueue()
    wanted.add(7, 1, N2)
    wanted.add(8, 1, N2)
    wanted.remove_keyspace(7)
    assert [wanted.take(), wanted.take()] == [(8, 1, N2), None]


def test_a_task_runs_then_ends_well_or_with_a_reason() -> None:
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
    figures = {figure.task_id: figure for figure in tasks.statuses(9_000)}
    assert (figures[one.task_id].state, figures[one.task_id].duration_ms) == ("done", 3_000)
    assert (figures[two.task_id].state, figures[two.task_id].reason) == ("failed", "no peer")
    assert figures[one.task_id].remaining_ms == 0


def test_small_tasks_that_come_often_do_not_drive_others_out_of_sight() -> None:
    tasks = Tasks()
    tasks.end(tasks.begin(TaskKind.REPAIR, "with n2", 0, 0), 0)
    for _ in range(2 * limits.repair.FINISHED_TASKS_MAX):
        tasks.end(tasks.begin(TaskKind.CLEANUP, "", 0, 0), 0)
    figures = tasks.statuses(0)
    assert figures[0].kind == "repair"
    assert [figure.task_id for figure in figures] == sorted(f.task_id for f in figures)


def test_only_the_last_ended_tasks_are_kept() -> None:
    tasks = Tasks()
    for _ in range(limits.repair.FINISHED_TASKS_MAX + 5):
        tasks.end(tasks.begin(TaskKind.ANTI_ENTROPY, "", 0, 0), 0)
    ids = [figure.task_id for figure in tasks.statuses(0)]
    assert ids == list(range(6, limits.repair.FINISHED_TASKS_MAX + 6))
