"""Record client histories on real Raft nodes under faults, and check them for linearizability.

A history is a few seconds of load on new keys. Register keys are read, written, deleted and
compared-and-set, and text keys are appended to. Ten clients use every key.

Each node has one reader and one writer that connect only to that node, even while it is paused or
partitioned. The reader never blocks on a write, so it observes any stale response from a deposed
leader. The other clients connect to all nodes and discover the leaders. Like any user of the Python
client, they all retry with the same request ID until their deadline.

During each history, one node (usually a leader) is killed and restarted, paused, or partitioned by
the proxies between the nodes.

    python -m tests.process.raft_histories --histories 200 --seed 1
    python -m tests.process.raft_histories --mutant leads_without_quorum   # must fail

The second command starts the nodes with one of the simulator's Raft mutants (deliberate bugs).
"""

import argparse
import asyncio
import io
import itertools
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, aclosing, suppress
from pathlib import Path
from random import Random
from typing import Final

import grpc.aio
from msgspec import Struct

from dynakv import AsyncClient
from dynakv.errors import DynaKVError, RefusedError
from dynakv.sim.linearizability import checker
from dynakv.sim.linearizability.checker import Outcome, Verdict
from dynakv.sim.linearizability.history import Recorder, operations, parsed
from dynakv.sim.linearizability.models import APPEND, CAS_REGISTER
from dynakv.testing.network import ProxyNetwork
from dynakv.v1 import raft_pb2
from tests.process.raft_nodes import KEYSPACE, configure_raft_keyspace, proxy_network
from tests.sim.mutants.raft import MUTANTS
from tests.support.processes import Clients, Cluster, NodeProcess, unstarted_cluster, wait_until

GROUPS: Final = 2
REGISTERS, TEXTS = 4, 2  # The number of keys of each type in one history.
CLIENTS: Final = 10  # Every client uses every key.
HISTORY_S: Final = 5.0
# The timeout of a call. A majority needs about this long to replace its leader.
TIMEOUT_S: Final = 2.5
# Short, so that a reader also sends requests while its node is paused.
READER_TIMEOUT_S: Final = 0.5
WARMUP_RESPONSES: Final = 50  # The fault is injected only after this many responses.
READER_PAUSE_S: Final = 0.004
FAULTS: Final = ("kill", "stop", "cut", "cut one way")
HISTORIES_PER_CLUSTER: Final = 20


class CheckedHistory(Struct):
    """A recorded history and the checker's verdicts on it."""

    number: int
    fault: str
    responses: int
    unknown: int  # The number of writes whose outcome the client never learned.
    verdicts: list[Verdict]
    text: str  # The history as JSON lines.

    @property
    def outcome(self) -> Outcome:
        """The combined verdict for all keys."""
        return checker.overall(self.verdicts)

    def __str__(self) -> str:
        """Summarize the history on one line."""
        summary = f"history {self.number}: {self.outcome.value}, {self.responses} responses"
        bad = [str(v) for v in self.verdicts if v.outcome is not Outcome.LINEARIZABLE]
        return "; ".join([f"{summary}, {self.unknown} unknown outcomes, {self.fault}", *bad])


class _Client(Struct):
    """One of the clients whose operations form a history."""

    process: int
    keys: Sequence[str]
    kv: AsyncClient
    node: str = ""  # The only node that the client connects to. Empty if it connects to all nodes.
    reads_only: bool = False


class _History:
    """A history that is being recorded."""

    def __init__(self, random: Random) -> None:
        self.text = io.StringIO()
        self.recorder = Recorder(self.text, time.monotonic_ns)
        self.random = random
        self.finished = False
        self.values = itertools.count(1)
        self.responses = self.unknown = 0

    async def load(self, client: _Client) -> None:
        """Send requests one at a time, until the history ends or a write has an unknown outcome.

        A write with an unknown outcome stays pending, so any later request would count as a new
        client. The client stops instead, which limits each key to ten concurrent clients.
        """
        last_read: dict[str, str | None] = {}
        process = client.process
        while not self.finished:
            key = self.random.choice(client.keys)
            name, value, call = self._next(client, key, last_read)
            self.recorder.invoke(process, name, key, value, client.node)
            try:
                found = await call()
            except DynaKVError as error:
                reason = f"{type(error).__name__}: {error}"
                if name == "read" or isinstance(error, RefusedError):
                    self.recorder.fail(process, reason)
                    await asyncio.sleep(0.02)
                    continue
                self.recorder.info(process, reason)
                self.unknown += 1
                return
            if name == "cas" and not found:
                self.recorder.fail(process, "mismatch")
            else:
                self.recorder.ok(process, last_read[key] if name == "read" else None)
            self.responses += 1
            if client.reads_only:
                await asyncio.sleep(READER_PAUSE_S)

    def _next(
        self, client: _Client, key: str, last_read: dict[str, str | None]
    ) -> tuple[str, object, Callable[[], Awaitable[object]]]:
        """Choose a random operation. Return its name, its argument and a function that sends it."""
        draw, kv = self.random.random(), client.kv

        async def read() -> None:
            found = await kv.get(key)
            last_read[key] = None if found is None else found.decode()

        if draw < 0.4 or client.reads_only:
            return "read", None, read
        value = f"{next(self.values)},"
        if key.startswith("t"):
            return "append", value, lambda: kv.append(key, value)
        if draw < 0.7 and key in last_read:
            old = last_read.pop(key)
            return "cas", (old, value), lambda: kv.compare_and_set(key, old, value)
        if draw < 0.75:
            return "delete", None, lambda: kv.delete(key)
        return "write", value, lambda: kv.put(key, value)

    def check(self, number: int, fault: str) -> CheckedHistory:
        """Check the recorded operations for linearizability."""
        found = operations(parsed(self.text.getvalue().splitlines()))
        registers = [o for o in found if o.key.startswith("r")]
        texts = [o for o in found if o.key.startswith("t")]
        verdicts = checker.check(registers, CAS_REGISTER)
        verdicts += checker.check(texts, APPEND)
        return CheckedHistory(
            number, fault, self.responses, self.unknown, verdicts, self.text.getvalue()
        )


class HistoryRecorder:
    """Records histories on a cluster that has a Raft keyspace and proxies between its nodes."""

    def __init__(
        self, cluster: Cluster, links: ProxyNetwork, stubs: Clients, plan: "RecordingPlan"
    ) -> None:
        """Use a running cluster whose nodes connect to each other through `links`."""
        self._cluster = cluster
        self._links = links
        self._stubs = stubs
        self._random = plan.random
        self._plan = plan

    async def record(self, number: int) -> CheckedHistory:
        """Record and check one history. All faults are repaired before this returns."""
        history = _History(self._random)
        async with AsyncExitStack() as stack:
            load = []
            for client in self._clients(number):
                await stack.enter_async_context(client.kv)
                load.append(asyncio.create_task(history.load(client)))
            # On a busy machine, the clients can need seconds to connect and find the leaders.
            await wait_until(lambda: history.responses > WARMUP_RESPONSES, "the clients are served")
            fault = await self._inject_fault()
            history.finished = True
            await asyncio.gather(*load)
        return history.check(number, fault)

    def _clients(self, number: int) -> Iterator[_Client]:
        endpoints = [node.client for node in self._cluster.nodes]
        keys = [f"r{number}-{i}" for i in range(REGISTERS)]
        keys += [f"t{number}-{i}" for i in range(TEXTS)]
        process = 0
        for node in self._cluster.nodes:
            for reads_only in (True, False):
                kv = AsyncClient(
                    node.client,
                    keyspace=KEYSPACE,
                    timeout=READER_TIMEOUT_S if reads_only else TIMEOUT_S,
                    learn_endpoints=False,
                )
                yield _Client(process, keys, kv, node.node_id, reads_only)
                process += 1
        for one in range(process, CLIENTS):
            kv = AsyncClient(endpoints, keyspace=KEYSPACE, timeout=TIMEOUT_S)
            yield _Client(one, keys, kv)

    async def _inject_fault(self) -> str:
        """Inject one fault for part of the history, and return a description of it."""
        random, nodes = self._random, self._cluster.nodes
        begin_s = HISTORY_S * random.uniform(0.1, 0.2)
        await asyncio.sleep(begin_s)
        node = random.choice(nodes)
        if random.random() < self._plan.leader_fraction:
            node = await self._find_leader() or node
        others = [other.node_id for other in nodes if other is not node]
        kind = random.choice(self._plan.faults)
        if kind == "kill":
            node.kill()
        elif kind == "stop":
            node.send(signal.SIGSTOP)
        elif kind == "cut":
            self._links.cut([node.node_id], others)
            self._links.cut(others, [node.node_id])
        else:
            self._links.cut([node.node_id], others)
        await asyncio.sleep(HISTORY_S * random.uniform(0.4, 0.6))
        if kind == "kill":
            node.start()
            await node.wait_ready()
        elif kind == "stop":
            node.send(signal.SIGCONT)
        self._links.heal()
        await asyncio.sleep(HISTORY_S * 0.2)
        return f"{kind} of {node.node_id}"

    async def _find_leader(self) -> NodeProcess | None:
        """Return the leader of a random shard group, or None if no node reports a leader."""
        request = raft_pb2.ListRaftGroupsRequest(keyspace=KEYSPACE)
        group = self._random.randrange(self._plan.groups)
        for index in range(len(self._stubs)):
            with suppress(grpc.aio.AioRpcError):
                response = await self._stubs[index].ListRaftGroups(request, timeout=1)
                leaders = [status.leader for status in response.groups if status.group == group]
                for node in self._cluster.nodes:
                    if node.node_id in leaders:
                        return node
        return None


class RecordingPlan(Struct):
    """The number of histories to record, the faults to inject and the build to run."""

    count: int
    random: Random
    faults: Sequence[str] = FAULTS
    mutant: str | None = None  # The name of a mutant to enable on all nodes.
    groups: int = GROUPS
    leader_fraction: float = 0.7  # The fraction of faults that target a leader.


async def record_histories(plan: RecordingPlan) -> AsyncGenerator[CheckedHistory]:
    """Record and check histories, starting a new cluster after every few of them."""
    numbers = iter(range(1, plan.count + 1))
    while batch := list(itertools.islice(numbers, HISTORIES_PER_CLUSTER)):
        with tempfile.TemporaryDirectory(prefix="dk-") as directory:
            async with aclosing(_record_on_one_cluster(Path(directory), batch, plan)) as results:
                async for result in results:
                    yield result


async def _record_on_one_cluster(
    directory: Path, numbers: Sequence[int], plan: RecordingPlan
) -> AsyncGenerator[CheckedHistory]:
    """Start a cluster, and yield one checked history for each of `numbers`."""
    with unstarted_cluster(directory) as cluster:
        async with proxy_network(cluster) as links:
            mutant = plan.mutant
            program = None if mutant is None else ("-m", "tests.process.mutant_node", mutant)
            configure_raft_keyspace(
                cluster, directory, groups=plan.groups, links=links, program=program
            )
            await cluster.start()
            async with Clients(cluster) as stubs:
                await stubs.wait_readable()
                recorder = HistoryRecorder(cluster, links, stubs, plan)
                for number in numbers:
                    yield await recorder.record(number)


async def _record_and_print(plan: RecordingPlan) -> int:
    """Record histories and print each result. Return exit code 0 if all are linearizable."""
    found: Counter[Outcome] = Counter()
    responses = unknown = 0
    async with aclosing(record_histories(plan)) as recorded:
        async for checked in recorded:
            found[checked.outcome] += 1
            responses, unknown = responses + checked.responses, unknown + checked.unknown
            print(checked, flush=True)
            if checked.outcome is not Outcome.LINEARIZABLE:
                path = Path(tempfile.mkdtemp(prefix="dk-history-")) / f"{checked.number}.jsonl"
                path.write_text(checked.text)
                print(f"  saved to {path}", flush=True)
    counts = ", ".join(f"{number} {outcome.value}" for outcome, number in found.items())
    print(f"{counts}; {responses} responses, {unknown} unknown outcomes")
    return 0 if set(found) == {Outcome.LINEARIZABLE} else 1


def main() -> int:
    """Parse the command line, record the histories and return the exit code."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--histories", type=int, default=200)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--fault", choices=FAULTS, action="append", help="default: all of them")
    parser.add_argument("--mutant", choices=MUTANTS, help="a deliberate bug to enable on all nodes")
    options = parser.parse_args()
    faults = options.fault or FAULTS
    plan = RecordingPlan(options.histories, Random(options.seed), faults, options.mutant)
    return asyncio.run(_record_and_print(plan))


if __name__ == "__main__":
    sys.exit(main())
