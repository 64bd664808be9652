"""The fault injector injects every kind of fault, and stays within the fault budget."""

from dataclasses import replace

import pytest

from dynakv.core.record import RowKey, make_record
from dynakv.core.store.operations import MergeRecords
from dynakv.core.topology.layout import NodeId
from dynakv.sim.env.params import FAULTS, SimParams, draw
from dynakv.sim.env.time import SECOND
from dynakv.sim.scenarios.leaderless import LeaderlessSimulation


def params_of(nodes: int, replicas: int, *faults: str) -> SimParams:
    params = draw(1, 10, nodes)
    return replace(params, replicas=replicas, groups=4, faults=faults, faults_per_s=200.0)


def with_rows(nodes: int, replicas: int, copies: int) -> tuple[LeaderlessSimulation, list[RowKey]]:
    """Store one row on the first `copies` replicas of each group, and try to corrupt all."""
    simulation = LeaderlessSimulation(params_of(nodes, replicas, "bit_flip"))
    keyspace = simulation.keyspace
    row_keys: list[RowKey] = [(int(keyspace.keyspace_id), group, b"k") for group in range(4)]
    for process in simulation.processes:
        for row_key in row_keys:
            if NodeId(process.name) in keyspace.placement[row_key[1]][:copies]:
                record = make_record(b"k", b"value", 0, 1, 1)
                process.disk.begin([MergeRecords(row_key[0], [row_key[1]], [record])])
                process.disk.sync()
    for process in simulation.processes:
        simulation.faults.corruptions.corrupt_leaderless(
            process, [row_key for row_key in row_keys if row_key in process.disk.rows]
        )
    return simulation, row_keys


def count_corrupt(simulation: LeaderlessSimulation, row_key: RowKey) -> int:
    return sum(row_key in process.disk.corrupt_rows for process in simulation.processes)


def test_corruption_stays_below_the_write_quorum_and_remains_repairable() -> None:
    for nodes, replicas, most in ((3, 3, 1), (5, 5, 2), (4, 4, 2), (2, 2, 1)):
        simulation, row_keys = with_rows(nodes, replicas, copies=replicas)
        assert [count_corrupt(simulation, row_key) for row_key in row_keys] == [most] * 4


def test_rows_of_unacknowledged_writes_may_be_corrupted_everywhere() -> None:
    for copies, most in ((1, 1), (2, 2)):  # fewer copies than the write quorum of three
        simulation, row_keys = with_rows(5, 5, copies=copies)
        assert [count_corrupt(simulation, row_key) for row_key in row_keys] == [most] * 4


def test_new_rows_are_corrupted_while_other_disks_are_slow() -> None:
    simulation = LeaderlessSimulation(params_of(3, 3, "corrupt_new_rows"))
    simulation.faults.run()
    seen: dict[tuple[bool, bool], None] = {}
    for _ in range(100):
        simulation.events.run_until(simulation.events.now_us + SECOND // 20)
        stores = [process.store for process in simulation.processes]
        fresh, slow = (
            any(store.on_commit for store in stores),
            any(s.write_slowdown > 1 for s in stores),
        )
        seen[fresh, slow] = None
        assert all(store.read_slowdown == 1 for store in stores)
    assert (True, True) in seen
    simulation.faults.heal()
    assert all(
        p.store.on_commit is None and p.store.write_slowdown == 1 for p in simulation.processes
    )


@pytest.mark.slow
def test_restart_all_restarts_every_process_together() -> None:
    simulation = LeaderlessSimulation(replace(params_of(5, 3, "restart_all"), faults_per_s=0.3))
    for process in simulation.processes:
        process.start()
    simulation.faults.run()
    simulation.events.run_until(20 * SECOND)
    simulation.faults.heal()  # the last crash may have happened just now
    times = simulation.faults.counts["restart_all"]
    assert times > 2
    (runs,) = {process.run_id for process in simulation.processes}
    assert times <= runs <= 1 + times  # two faults within 50 ms may cause only one restart


def test_only_a_minority_of_clocks_jumps_at_a_time() -> None:
    for nodes, most in ((1, 0), (3, 1), (4, 1), (5, 2)):
        simulation = LeaderlessSimulation(params_of(nodes, 3, "clock_jump"))
        simulation.faults.run()
        seen = 0
        for _ in range(300):
            simulation.events.run_until(simulation.events.now_us + SECOND // 20)
            seen = max(seen, sum(p.clock.jump_ms != 0 for p in simulation.processes))
        assert seen == most


@pytest.mark.slow
def test_every_kind_of_fault_happens_and_healing_ends_all() -> None:
    params = replace(draw(2, 10, 5), faults=FAULTS, faults_per_s=5.0, calls_per_s=10, offset_ms=50)
    simulation = LeaderlessSimulation(params)
    for process in simulation.processes:
        process.start()
    simulation.workload.run(60 * SECOND)
    simulation.faults.run()
    simulation.events.run_until(60 * SECOND)
    # These two need all nodes to be up and voters. `test_corruption.py` shows that they happen.
    budgeted = {"corrupt_raft_groups", "corrupt_everything"}
    assert set(simulation.faults.counts) | budgeted == set(FAULTS)
    simulation.faults.heal()
    # fault ends that were scheduled before healing are harmless
    simulation.events.run_until(120 * SECOND)
    assert all(process.node is not None and not process.paused for process in simulation.processes)
    assert all(link.cuts == 0 for link in simulation.network.links.values())
    assert all(process.clock.jump_ms == 0 for process in simulation.processes)


def test_adding_a_kind_of_fault_does_not_move_the_others() -> None:
    def offsets_ms(*faults: str) -> list[int]:
        params = replace(params_of(3, 3, *faults), faults_per_s=len(faults), offset_ms=200)
        simulation = LeaderlessSimulation(params)
        simulation.faults.run()
        simulation.events.run_until(20 * SECOND)
        assert set(simulation.faults.counts) == set(faults)
        return [process.clock.offset_ms for process in simulation.processes]

    assert offsets_ms("clock_offset") == offsets_ms("slow_disk", "clock_offset", "halves")
