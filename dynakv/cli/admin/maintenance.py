"""`dynakv-admin tasks`: what every node works on beside its requests.

`dynakv-admin repair`: lets nodes compare themselves with their peers now, and may wait for it.

Every chosen node compares with every peer that shares shard groups with it. With `wait` a node
whose comparison failed (a tree was being rebuilt, a peer was away) begins again until time is over.
"""

import asyncio
import time
from typing import Any, Final

from msgspec import Struct

from dynakv.cli.common import fanout, formats, terminal
from dynakv.cli.common.connection import AdminConnection
from dynakv.cli.common.tables import CLEAR, align_columns, nodes_as_json, run_repeatedly
from dynakv.errors import UsageError
from dynakv.v1 import tasks_pb2 as pb
from dynakv.v1.ring_pb2 import MODE_RAFT, GetRingStateResponse

EXIT_FAILED: Final = 1
WITHIN_MS: Final = 1_200
_STATES: Final = {
    pb.TASK_STATE_RUNNING: "running",
    pb.TASK_STATE_DONE: "done",
    pb.TASK_STATE_FAILED: "failed",
}

Told = dict[str, pb.ListTasksResponse | str]  # node id -> what it said, or why nothing


async def of_all(where: dict[str, str], within_ms: int = WITHIN_MS) -> Told:
    """Return what each node says of its tasks, or why it says nothing."""

    async def ask(connection: AdminConnection) -> pb.ListTasksResponse:
        return await connection.tasks(within_ms)

    return await fanout.call_each(where, ask, within_ms)


def as_table(told: Told) -> str:
    """Return all tasks of all nodes, for a person."""
    rows: list[tuple[str, ...]] = [
        ("NODE", "ID", "TASK", "ABOUT", "STATE", "DONE", "SHIPPED", "SINCE", "LEFT", "")
    ]
    silent: list[str] = []
    paused: list[str] = []
    for node, said in told.items():
        if isinstance(said, str):
            silent.append(f"{node}: {said}")
            continue
        if said.repair_paused:
            paused.append(node)
        rows += [_row(node, task) for task in said.tasks]
    lines = list(align_columns(rows, {1, 5, 6, 7, 8})) if len(rows) > 1 else ["no tasks"]
    if paused:
        lines.append(f"repair is paused on {', '.join(paused)}")
    return "\n".join([*lines, *silent])


def as_json(told: Told) -> str:
    """Return the same for programs, on one line."""
    return nodes_as_json(told, _shown)


def _shown(said: pb.ListTasksResponse) -> dict[str, Any]:
    tasks = [
        {
            "id": task.task_id,
            "kind": task.kind,
            "about": task.subject,
            "state": _STATES.get(task.state, "unknown"),
            "done": task.done,
            "total": task.total,
            "bytes": task.bytes,
            "age_ms": task.age_ms,
            "took_ms": task.duration_ms or None,
            "left_ms": task.remaining_ms or None,
            "why": task.reason,
        }
        for task in said.tasks
    ]
    return {"repair_paused": said.repair_paused, "tasks": tasks}


async def show(endpoints: list[str], interval_ms: int, *, as_data: bool, clear: bool) -> int:
    """Print the tasks once, or every `interval_ms` for ever; 0, or 4 where no node told."""

    async def look() -> int:
        told = await of_all(fanout.addresses(await fanout.first_ring_state(endpoints)))
        text = as_json(told) if as_data else as_table(told)
        print(CLEAR + text if clear and interval_ms and not as_data else text, flush=True)
        return 4 if all(isinstance(said, str) for said in told.values()) else 0

    return await run_repeatedly(look, interval_ms)


def _row(node: str, task: pb.Task) -> tuple[str, ...]:
    running = task.state == pb.TASK_STATE_RUNNING
    lasted_ms = task.age_ms if running else task.duration_ms
    return (
        node,
        str(task.task_id),
        task.kind,
        task.subject,
        _STATES.get(task.state, "unknown"),
        f"{task.done}/{task.total}",
        formats.format_size(task.bytes),
        formats.format_duration(max(1, lasted_ms)),
        formats.format_duration(task.remaining_ms) if task.remaining_ms else "",
        task.reason,
    )


WAIT_MS: Final = 600_000
WAIT_MS_MAX: Final = 24 * 3_600_000
AGAIN_MS: Final = 500  # between two looks
SAY_MS: Final = 2_000  # between two lines about progress


class Plan(Struct, frozen=True):
    """What the options ask for."""

    keyspace: str = ""  # empty: all
    group: int | None = None
    nodes: tuple[str, ...] = ()  # none: all
    wait: bool = False
    timeout_ms: int = WAIT_MS


async def run(endpoints: list[str], plan: Plan) -> int:
    """Start repair and perhaps wait; return the exit code: 0 started, or all compared equal.

    Raises UsageError where there is nothing that could be compared.
    """
    state = await fanout.first_ring_state(endpoints)
    _refuse_unfit(state, plan.keyspace)
    where = fanout.addresses(state)
    where = fanout.select_nodes(where, plan.nodes or list(where))
    started = await _start(where, plan)
    silent = {node: said for node, said in started.items() if isinstance(said, str)}
    for node, why in silent.items():
        terminal.print_stderr(f"dynakv-admin: {node} did not begin: {why}")
    ids = {node: list(said.task_ids) for node, said in started.items() if not isinstance(said, str)}
    count = sum(map(len, ids.values()))
    terminal.print_stderr(f"{count} comparisons begun on {len(ids)} of {len(where)} nodes")
    if not plan.wait:
        return EXIT_FAILED if silent else 0
    equal = await _wait(where, ids, plan)
    return 0 if equal else EXIT_FAILED


def _refuse_unfit(state: GetRingStateResponse, name: str) -> None:
    """Raise UsageError for a keyspace without replicas that are compared; no name: all of them."""
    modes = {keyspace.name: keyspace.mode for keyspace in state.keyspaces}
    if name and name not in modes:
        raise UsageError(f"keyspace {name!r} does not exist; there are: {', '.join(modes)}")
    if modes.get(name) == MODE_RAFT:
        raise UsageError(
            f"keyspace {name!r} is in Raft mode: its replicas follow a log and are not compared;"
            f" 'dynakv-admin raft status -k {name}' shows how far each one is"
        )


async def pause(endpoints: list[str], nodes: tuple[str, ...], *, paused: bool) -> int:
    """Pause what nodes compare by themselves, or let them go on; return 1 if not all did."""
    where = fanout.addresses(await fanout.first_ring_state(endpoints))
    where = fanout.select_nodes(where, nodes or list(where))

    async def tell(connection: AdminConnection) -> None:
        await connection.pause_repair(paused=paused, timeout_ms=WITHIN_MS)

    told = await fanout.call_each(where, tell, WITHIN_MS)
    silent = {node: said for node, said in told.items() if isinstance(said, str)}
    for node, why in silent.items():
        terminal.print_stderr(f"dynakv-admin: {node} was not reached: {why}")
    what = "is paused" if paused else "goes on"
    terminal.print_stderr(f"repair {what}: {len(told) - len(silent)} of {len(told)} nodes")
    return EXIT_FAILED if silent else 0


async def _start(where: dict[str, str], plan: Plan) -> dict[str, pb.StartRepairResponse | str]:
    async def start(connection: AdminConnection) -> pb.StartRepairResponse:
        return await connection.start_repair(plan.keyspace, plan.group, WITHIN_MS)

    return await fanout.call_each(where, start, WITHIN_MS)


async def _wait(where: dict[str, str], ids: dict[str, list[int]], plan: Plan) -> bool:
    """Look until every node's comparisons ended well, or the time is over; say how it goes."""
    end = time.monotonic() + plan.timeout_ms / 1000
    said_at = time.monotonic()
    equal: dict[str, list[pb.Task]] = {}  # nodes that are done, and what they compared
    why = ""
    while len(equal) < len(where):
        if time.monotonic() >= end:
            left = ", ".join(node for node in where if node not in equal)
            waited = formats.format_duration(plan.timeout_ms)
            terminal.print_stderr(
                f"dynakv-admin: not equal within {waited}: {left}: {why or 'it runs'}"
            )
            return False
        await asyncio.sleep(AGAIN_MS / 1000)
        told = await of_all(where)
        done = total = shipped = 0
        for node, answer in told.items():
            if isinstance(answer, str):  # who is silent has not said that it is done
                why = f"{node}: {answer}"
                continue
            mine = _of(answer, ids.get(node))
            done += sum(task.done for task in mine)
            total += sum(task.total for task in mine)
            shipped += sum(task.bytes for task in mine)
            if node in ids and len(mine) < len(ids[node]):
                del ids[node]  # restarted meanwhile, or so long ago that it was forgotten
            if node in equal or any(task.state == pb.TASK_STATE_RUNNING for task in mine):
                continue
            if node in ids and all(task.state == pb.TASK_STATE_DONE for task in mine):
                equal[node] = mine
                continue
            why = next((f"{node} {t.subject}: {t.reason}" for t in mine if t.reason), why)
            await _again(node, where, ids, plan)
        if time.monotonic() - said_at >= SAY_MS / 1000:
            said_at = time.monotonic()
            terminal.print_stderr(
                f"{done} of {total} groups compared, {formats.format_size(shipped)} shipped"
            )
    compared = [task for mine in equal.values() for task in mine]
    shipped = sum(task.bytes for task in compared)
    terminal.print_stderr(
        f"all replicas are equal, {formats.format_size(shipped)} shipped"
        if compared
        else "nothing was compared: but for Raft keyspaces, no two nodes share a shard group"
    )
    return True


def _of(answer: pb.ListTasksResponse, ids: list[int] | None) -> list[pb.Task]:
    return [task for task in answer.tasks if ids is not None and task.task_id in ids]


async def _again(node: str, where: dict[str, str], ids: dict[str, list[int]], plan: Plan) -> None:
    """Let a node begin anew; one that does not answer is asked at the next look."""
    ids.pop(node, None)
    said = (await _start({node: where[node]}, plan))[node]
    if not isinstance(said, str):
        ids[node] = list(said.task_ids)
