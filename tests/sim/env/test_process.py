"""Claims about `dynakv.sim.env.process`: what leaves before a pause, and what after it.

Claims about `dynakv.sim.env.process` and `calls`: a shell that dies, stops and returns.
"""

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
from dynakv.sim.env.process import Hold, Rank, left_of, saves_in
from dynakv.sim.env.time import MS, SECOND
from dynakv.sim.scenarios.leaderless import Cluster
from dynakv.sim.workloads.calls import Call

RECORD = make_record(b"k", b"v", 0, 1, 1)
BEAT = SendRequest(1, "n2", PeerHeartbeatRequest(1, 1, 1), 0)
FRESH = [SendRequest(2 + i, f"n{i}", ReplicaWriteRequest(1, 1, [RECORD]), 0) for i in range(3)]
VOUCHED = SendRequest(8, "n2", ReplicaWriteRequest(1, 1, [RECORD], watermarks=[5]), 0)
OWN = SendRequest(9, STORE, MergeRecords(1, [0], [RECORD]), 0)


def test_the_pause_comes_before_the_chosen_save() -> None:
    effects: list[Effect] = [
        BEAT,
        FRESH[0],
        SendResponse(1, ReplicaWriteResponse(None, None)),
        FRESH[1],
        FRESH[2],
    ]
    assert [left_of(effects, Hold(n, 0, False)) for n in range(4)] == [1, 3, 4, 4]


def test_a_turn_in_which_nothing_of_a_client_leaves_is_let_go() -> None:
    assert left_of([BEAT, VOUCHED, OWN], Hold(0, 0, False)) is None


def test_a_stranger_pauses_only_where_it_saves_nothing_itself() -> None:
    assert left_of([FRESH[0], OWN], Hold(0, 0, True)) is None
    assert left_of([FRESH[0], OWN], Hold(0, 0, False)) == 0
    assert left_of([FRESH[0]], Hold(0, 0, True)) == 0


def test_what_is_left_of_clients_writes_is_known() -> None:
    assert list(saves_in([BEAT, FRESH[1], VOUCHED, OWN])) == [FRESH[1].message]


def quiet(nodes: int = 3, turn_ms: int = 0) -> Cluster:
    """A running cluster without faults whose clients lose nothing."""
    knobs = replace(draw(5, 10, nodes), faults=(), replicas=3, offset_ms=0, drift_ppm=0)
    knobs = replace(knobs, turn_ms=turn_ms, request_timeout_ms=1_000)
    cluster = Cluster(knobs)
    cluster.network.calm = cluster.workload.calm = True
    for process in cluster.processes:
        process.start()
    cluster.timeline.run_until(2 * SECOND)
    return cluster


def put(cluster: Cluster, value: bytes, node: int = 0) -> list[Call]:
    over: list[Call] = []
    cluster.workload.put([Write(b"k", value)], ConsistencyLevel.QUORUM, node=node, then=over.append)
    return over


def put_and_run(cluster: Cluster, value: bytes) -> list[Call]:
    over = put(cluster, value)
    run(cluster, SECOND)
    return over


def held(cluster: Cluster) -> list[list[bytes]]:
    """Return what the disk of each process has of the keyspace under load."""
    keyspace = int(cluster.keyspace.keyspace_id)
    return [
        [row.value for where, row in process.disk.rows.items() if where[0] == keyspace]
        for process in cluster.processes
    ]


def run(cluster: Cluster, span_us: int) -> None:
    cluster.timeline.run_until(cluster.timeline.now_us + span_us)


def test_a_write_is_on_disks_when_it_is_acknowledged() -> None:
    cluster = quiet()
    over = put(cluster, b"v")
    while not over:
        run(cluster, MS)
    assert over[0].ok
    copies = sum(map(bool, held(cluster)))
    assert copies >= cluster.keyspace.write_quorum


def test_a_crash_breaks_the_calls_and_the_disk_remembers() -> None:
    cluster = quiet()
    process = cluster.processes[0]
    put(cluster, b"first")
    run(cluster, SECOND)
    over = put(cluster, b"second")
    run(cluster, 5 * MS)
    starts = process.life
    process.crash("test")
    run(cluster, SECOND // 10)
    assert [call.ok for call in over] == [False]
    assert held(cluster)[0]
    process.start()
    assert process.life == starts + 1


def test_a_crash_in_a_turn_lets_some_effects_happen_and_others_not() -> None:
    cluster = quiet()
    process = cluster.processes[0]
    process.crash_after = 1
    sent = cluster.network.counts["sent"]
    put(cluster, b"v")
    while process.node is not None:
        run(cluster, MS)
    assert cluster.network.counts["sent"] <= sent + 40
    assert process.crash_after is None


@pytest.mark.parametrize("what", ["writes_to_fail", "syncs_to_fail"])
def test_a_disk_error_ends_the_process(what: str) -> None:
    cluster = quiet()
    process = cluster.processes[0]
    setattr(process.store, what, 1)
    put(cluster, b"v")
    run(cluster, 61 * SECOND)  # the longest that a dead process stays away
    assert [p.life for p in cluster.processes] == [2, 1, 1]
    assert process.node is not None


def test_a_paused_process_takes_everything_later() -> None:
    cluster = quiet()
    process = cluster.processes[0]
    process.pause()
    over = put(cluster, b"v")
    run(cluster, 300 * MS)
    assert over == []
    process.resume()
    run(cluster, SECOND)
    assert [call.ok for call in over] == [True]


def test_after_a_pause_timers_run_before_what_arrived_meanwhile() -> None:
    cluster = quiet(turn_ms=20)
    process = cluster.processes[0]
    put(cluster, b"v")
    run(cluster, SECOND // 10)
    over = put(cluster, b"w")
    while not process.store._committing:
        run(cluster, 100)
    process.pause()  # disk and peers confirm the write while it stands still
    run(cluster, 3 * SECOND)
    process.resume()
    run(cluster, SECOND // 10)
    assert [call.ok for call in over] == [False]
    assert cluster.workload.counts["failed unknown"] == 1


def test_a_turn_takes_the_disk_before_frames_before_clients() -> None:
    cluster = quiet(turn_ms=20)
    process = cluster.processes[0]
    process.pause()
    taken: list[str] = []
    for rank in (Rank.CLIENT, Rank.STORE, Rank.FRAME, Rank.STORE):
        process._soon(rank, taken.append, rank.name)
    process.resume()
    assert taken == ["STORE", "STORE", "FRAME", "CLIENT"]


def test_a_crash_breaks_calls_that_wait_for_the_turn() -> None:
    cluster = quiet(turn_ms=20)
    process = cluster.processes[0]
    over = put(cluster, b"v")
    while not any(act[0] is Rank.CLIENT for act in process._inbox):
        run(cluster, 100)
    process.crash("test")
    run(cluster, SECOND // 10)
    assert [call.ok for call in over] == [False]


def test_below_its_reserve_a_disk_takes_nothing_and_still_reads() -> None:
    cluster = quiet()
    put(cluster, b"v")
    run(cluster, SECOND)
    for process in cluster.processes[:2]:
        process.store.fullness = DiskUsage.ALMOST_FULL
    run(cluster, SECOND)
    rows = dict(cluster.processes[0].disk.rows)
    failed = put(cluster, b"w")
    run(cluster, SECOND)
    assert [call.ok for call in failed] == [False]
    assert cluster.processes[0].disk.rows == rows
    for process in cluster.processes:
        process.store.fullness = DiskUsage.NORMAL
    run(cluster, SECOND)
    assert [call.ok for call in put_and_run(cluster, b"x")] == [True]


def test_an_entry_answered_twice_is_a_violation() -> None:
    cluster = quiet()
    over = put(cluster, b"v")
    run(cluster, SECOND)
    with pytest.raises(Violation, match="twice"):
        over[0].answered(ErrorResponse([0], Failure(ErrorKind.UNAVAILABLE, "again")))


def test_an_entry_never_answered_is_a_violation() -> None:
    cluster = quiet()
    process = cluster.processes[0]
    over = put(cluster, b"v")
    run(cluster, 6 * MS)
    process._flush = lambda: None  # type: ignore[method-assign]  # whatever the node wants done
    assert over == []
    with pytest.raises(Violation, match="never answered"):
        run(cluster, 20 * SECOND)


def test_a_pause_in_a_turn_lets_part_of_a_write_leave_before_it_and_the_rest_after_it() -> None:
    cluster = quiet()
    process = cluster.processes[0]
    late: list[ReplicaWriteRequest] = []
    process.on_late = late.append
    process.hold = Hold(1, 3 * SECOND, False)
    put(cluster, b"v")
    run(cluster, SECOND)
    assert (process.paused, sorted(held(cluster))) == (True, [[], [], [b"v"]])
    run(cluster, 3 * SECOND)
    assert not process.paused
    assert held(cluster) == [[b"v"]] * 3
    assert [[r.value for r in save.records] for save in late] == [[b"v"]]


def test_both_halves_of_a_paused_turn_are_judged_as_one() -> None:
    cluster = quiet()
    process = cluster.processes[0]
    judged: list[int] = []
    process._watch = lambda _, records: judged.append(len(records))
    process.hold = Hold(1, 3 * SECOND, False)
    put(cluster, b"v")
    run(cluster, SECOND)
    assert process.paused
    assert judged[0] == 3  # what is for its own disk and for two others


def test_what_a_pause_held_back_dies_with_the_process() -> None:
    cluster = quiet()
    process = cluster.processes[0]
    process.hold = Hold(0, 3 * SECOND, False)
    put(cluster, b"v")
    run(cluster, SECOND)
    process.crash("test")
    process.start()
    run(cluster, 4 * SECOND)
    assert not any(held(cluster))
