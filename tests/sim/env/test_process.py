"""A simulated process orders its inputs, crashes, pauses and restarts like a real one."""

from dataclasses import replace

import pytest

from dynakv.core.record import make_record
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.store.operations import MergeRecords
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ErrorResponse
from dynakv.node.messages.effects import STORE, Effect, SendRequest, SendResponse
from dynakv.node.messages.membership import PeerHeartbeatRequest
from dynakv.node.messages.replica import ReplicaWriteRequest, ReplicaWriteResponse
from dynakv.sim.checkers.history import Violation, Write
from dynakv.sim.env.params import draw
from dynakv.sim.env.pause import MidIterationPause, client_writes_in, count_effects_before_pause
from dynakv.sim.env.process import InputPriority
from dynakv.sim.env.time import MS, SECOND
from dynakv.sim.scenarios.leaderless import LeaderlessSimulation
from dynakv.sim.workloads.calls import Call

RECORD = make_record(b"k", b"v", 0, 1, 1)
HEARTBEAT = SendRequest(1, "n2", PeerHeartbeatRequest(1, 1, 1), 0)
CLIENT_WRITES = [
    SendRequest(2 + i, f"n{i}", ReplicaWriteRequest(1, 1, [RECORD]), 0) for i in range(3)
]
REPAIR = SendRequest(8, "n2", ReplicaWriteRequest(1, 1, [RECORD], watermarks=[5]), 0)
LOCAL_WRITE = SendRequest(9, STORE, MergeRecords(1, [0], [RECORD]), 0)


def test_pause_begins_before_the_chosen_replica_write() -> None:
    effects: list[Effect] = [
        HEARTBEAT,
        CLIENT_WRITES[0],
        SendResponse(1, ReplicaWriteResponse(None, None)),
        CLIENT_WRITES[1],
        CLIENT_WRITES[2],
    ]
    assert [
        count_effects_before_pause(effects, MidIterationPause(n, 0, False)) for n in range(4)
    ] == [1, 3, 4, 4]


def test_iteration_without_client_writes_is_not_paused() -> None:
    assert (
        count_effects_before_pause([HEARTBEAT, REPAIR, LOCAL_WRITE], MidIterationPause(0, 0, False))
        is None
    )


def test_pause_for_non_replicas_skips_iterations_with_a_local_write() -> None:
    assert (
        count_effects_before_pause([CLIENT_WRITES[0], LOCAL_WRITE], MidIterationPause(0, 0, True))
        is None
    )
    assert (
        count_effects_before_pause([CLIENT_WRITES[0], LOCAL_WRITE], MidIterationPause(0, 0, False))
        == 0
    )
    assert count_effects_before_pause([CLIENT_WRITES[0]], MidIterationPause(0, 0, True)) == 0


def test_client_writes_are_distinguished_from_other_effects() -> None:
    assert list(client_writes_in([HEARTBEAT, CLIENT_WRITES[1], REPAIR, LOCAL_WRITE])) == [
        CLIENT_WRITES[1].message
    ]


def start_cluster(nodes: int = 3, iteration_ms: int = 0) -> LeaderlessSimulation:
    """Return a running simulation that has no faults and loses no messages."""
    params = replace(draw(5, 10, nodes), faults=(), replicas=3, offset_ms=0, drift_ppm=0)
    params = replace(params, iteration_ms=iteration_ms, request_timeout_ms=1_000)
    simulation = LeaderlessSimulation(params)
    simulation.network.healed = simulation.workload.healed = True
    for process in simulation.processes:
        process.start()
    simulation.events.run_until(2 * SECOND)
    return simulation


def put(simulation: LeaderlessSimulation, value: bytes, node: int = 0) -> list[Call]:
    finished: list[Call] = []
    simulation.workload.put(
        [Write(b"k", value)], ConsistencyLevel.QUORUM, node=node, callback=finished.append
    )
    return finished


def put_and_run(simulation: LeaderlessSimulation, value: bytes) -> list[Call]:
    finished = put(simulation, value)
    run(simulation, SECOND)
    return finished


def stored_values(simulation: LeaderlessSimulation) -> list[list[bytes | None]]:
    """Return the values of the keyspace under test on each disk."""
    keyspace = int(simulation.keyspace.keyspace_id)
    return [
        [row.value for row_key, row in process.disk.rows.items() if row_key[0] == keyspace]
        for process in simulation.processes
    ]


def run(simulation: LeaderlessSimulation, span_us: int) -> None:
    simulation.events.run_until(simulation.events.now_us + span_us)


def test_a_write_is_on_disks_when_it_is_acknowledged() -> None:
    simulation = start_cluster()
    finished = put(simulation, b"v")
    while not finished:
        run(simulation, MS)
    assert finished[0].ok
    copies = sum(map(bool, stored_values(simulation)))
    assert copies >= simulation.keyspace.write_quorum


def test_crash_disconnects_clients_and_keeps_the_disk() -> None:
    simulation = start_cluster()
    process = simulation.processes[0]
    put(simulation, b"first")
    run(simulation, SECOND)
    finished = put(simulation, b"second")
    run(simulation, 5 * MS)
    starts = process.run_id
    process.crash("test")
    run(simulation, SECOND // 10)
    assert [call.ok for call in finished] == [False]
    assert stored_values(simulation)[0]
    process.start()
    assert process.run_id == starts + 1


def test_crash_mid_iteration_executes_only_some_effects() -> None:
    simulation = start_cluster()
    process = simulation.processes[0]
    process.crash_after = 1
    sent = simulation.network.counts["sent"]
    put(simulation, b"v")
    while process.node is not None:
        run(simulation, MS)
    assert simulation.network.counts["sent"] <= sent + 40
    assert process.crash_after is None


@pytest.mark.parametrize("attribute", ["writes_to_fail", "syncs_to_fail"])
def test_a_disk_error_ends_the_process(attribute: str) -> None:
    simulation = start_cluster()
    process = simulation.processes[0]
    setattr(process.store, attribute, 1)
    put(simulation, b"v")
    run(simulation, 61 * SECOND)  # longer than the maximum restart delay
    assert [p.run_id for p in simulation.processes] == [2, 1, 1]
    assert process.node is not None


def test_paused_process_handles_its_inputs_when_it_resumes() -> None:
    simulation = start_cluster()
    process = simulation.processes[0]
    process.pause()
    finished = put(simulation, b"v")
    run(simulation, 300 * MS)
    assert finished == []
    process.resume()
    run(simulation, SECOND)
    assert [call.ok for call in finished] == [True]


def test_timers_run_before_queued_inputs_after_a_pause() -> None:
    simulation = start_cluster(iteration_ms=20)
    process = simulation.processes[0]
    put(simulation, b"v")
    run(simulation, SECOND // 10)
    finished = put(simulation, b"w")
    while not process.store._committing:
        run(simulation, 100)
    process.pause()  # the disk and the peers acknowledge the write during the pause
    run(simulation, 3 * SECOND)
    process.resume()
    run(simulation, SECOND // 10)
    assert [call.ok for call in finished] == [False]
    assert simulation.workload.counts["failed unknown"] == 1


def test_iteration_handles_storage_results_then_frames_then_clients() -> None:
    simulation = start_cluster(iteration_ms=20)
    process = simulation.processes[0]
    process.pause()
    taken: list[str] = []
    for priority in (
        InputPriority.CLIENT,
        InputPriority.STORE,
        InputPriority.FRAME,
        InputPriority.STORE,
    ):
        process._enqueue(priority, taken.append, priority.name)
    process.resume()
    assert taken == ["STORE", "STORE", "FRAME", "CLIENT"]


def test_crash_disconnects_clients_whose_requests_are_queued() -> None:
    simulation = start_cluster(iteration_ms=20)
    process = simulation.processes[0]
    finished = put(simulation, b"v")
    while not any(action[0] is InputPriority.CLIENT for action in process._inbox):
        run(simulation, 100)
    process.crash("test")
    run(simulation, SECOND // 10)
    assert [call.ok for call in finished] == [False]


def test_almost_full_disks_reject_writes_until_space_is_freed() -> None:
    simulation = start_cluster()
    put(simulation, b"v")
    run(simulation, SECOND)
    for process in simulation.processes[:2]:
        process.store.disk_usage = DiskUsage.ALMOST_FULL
    run(simulation, SECOND)
    rows = dict(simulation.processes[0].disk.rows)
    failed = put(simulation, b"w")
    run(simulation, SECOND)
    assert [call.ok for call in failed] == [False]
    assert simulation.processes[0].disk.rows == rows
    for process in simulation.processes:
        process.store.disk_usage = DiskUsage.NORMAL
    run(simulation, SECOND)
    assert [call.ok for call in put_and_run(simulation, b"x")] == [True]


def test_an_entry_answered_twice_is_a_violation() -> None:
    simulation = start_cluster()
    finished = put(simulation, b"v")
    run(simulation, SECOND)
    with pytest.raises(Violation, match="twice"):
        finished[0].handle_response(ErrorResponse([0], Failure(ErrorKind.UNAVAILABLE, "again")))


def test_an_entry_never_answered_is_a_violation() -> None:
    simulation = start_cluster()
    process = simulation.processes[0]
    finished = put(simulation, b"v")
    run(simulation, 6 * MS)
    process._flush = lambda: None  # type: ignore[method-assign]
    assert finished == []
    with pytest.raises(Violation, match="never responded"):
        run(simulation, 20 * SECOND)


def test_mid_iteration_pause_delays_the_remaining_replica_writes() -> None:
    simulation = start_cluster()
    process = simulation.processes[0]
    late: list[ReplicaWriteRequest] = []
    process.on_delayed_write = late.append
    process.planned_pause = MidIterationPause(1, 3 * SECOND, False)
    put(simulation, b"v")
    run(simulation, SECOND)
    assert (process.paused, sorted(stored_values(simulation))) == (True, [[], [], [b"v"]])
    run(simulation, 3 * SECOND)
    assert not process.paused
    assert stored_values(simulation) == [[b"v"]] * 3
    assert [[r.value for r in save.records] for save in late] == [[b"v"]]


def test_checker_sees_a_paused_iteration_as_a_whole() -> None:
    simulation = start_cluster()
    process = simulation.processes[0]
    checked: list[int] = []
    process._watch = lambda _, records: checked.append(len(records))
    process.planned_pause = MidIterationPause(1, 3 * SECOND, False)
    put(simulation, b"v")
    run(simulation, SECOND)
    assert process.paused
    assert checked[0] == 3  # one record for the local disk and two for the other replicas


def test_crash_discards_the_effects_that_a_pause_delayed() -> None:
    simulation = start_cluster()
    process = simulation.processes[0]
    process.planned_pause = MidIterationPause(0, 3 * SECOND, False)
    put(simulation, b"v")
    run(simulation, SECOND)
    process.crash("test")
    process.start()
    run(simulation, 4 * SECOND)
    assert not any(stored_values(simulation))
