"""A simulated administrator who creates, alters and drops keyspaces, and their clients.

The administrator reuses a few names and sends each change to a random node. The leader of the Raft
group for cluster metadata is sometimes crashed during a change. Clients write each key only once,
so a read has exactly one correct result.

Every change is conditional on the epoch (version number) of the layout, which is the cluster's
metadata. A change with an unknown outcome therefore cannot be applied after a later one has been
acknowledged.

This module also checks three invariants:

* K1: A dropped keyspace serves no reads, and a recreated one has no data of its predecessor.
* K2: Acknowledged writes remain until the keyspace is dropped. Every node knows a keyspace once its
  creation has been acknowledged.
* L10: There is one layout per epoch, and no disk returns to an older one. After the faults have
  ended, all nodes have the same layout and no rows of dropped keyspaces.
"""

from collections.abc import Callable, Sequence

from dynakv.core.topology import layout
from dynakv.core.topology.keyspace_changes import (
    AlterKeyspace,
    CreateKeyspace,
    DropKeyspace,
    KeyspaceChange,
)
from dynakv.core.topology.layout import ConsistencyLevel, KeyspaceSettings, Layout
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import (
    ChangeResponse,
    ClientRequest,
    ErrorResponse,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
)
from dynakv.sim.checkers.history import Violation
from dynakv.sim.env.meta_group import find_meta_leader, ids_with_rows
from dynakv.sim.env.params import random_stream
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import MS, SECOND, EventQueue
from dynakv.sim.env.trace import Trace
from dynakv.sim.workloads.leaderless import LeaderlessWorkload

KEY_PREFIX = b"churn/"  # distinguishes these keys from those of the main workload
LAYOUT_SYNC_S_MAX = 30  # time after healing in which all nodes must have the same layout
_NAMES = ("k0", "k1", "k2")
_POLL_US = 500 * MS
_DATA_PER_CHANGE = 15
_TIMEOUT_MS = 2_500
_GIVE_UP_US = 3 * SECOND
_PROBES = 4  # number of old keys to read after a drop or a recreation
_RECREATE_SHARE = 0.5  # drops after which the keyspace is recreated at once
_CRASH_SHARE = 0.3  # changes during which the meta leader crashes


class _KeyspaceState:
    """The clients' knowledge of one keyspace name: its creations, drops and written keys."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.present: bool | None = False  # None while the outcome of a change is unknown
        self.create_requested_us = 0
        self.create_acked_us = 0  # 0 unless the keyspace certainly exists
        self.drop_acked_us = 0  # 0 if a creation has been requested since the drop
        self.drops = 0  # number of drops requested so far
        self.creations = 0
        # key -> (time of the request, time of the acknowledgement, `drops` at the request)
        self.written: dict[bytes, tuple[int, int, int]] = {}


class _Call:
    """One request in flight, which gets at most one response."""

    def __init__(
        self,
        load: "KeyspaceWorkload",
        message: ClientRequest,
        on_response: Callable[[object], None],
    ) -> None:
        self._load = load
        self._message = message
        self._on_response: Callable[[object], None] | None = on_response

    def arrive(self, process: Process) -> None:
        process.client(self._message, self)

    def handle_response(self, response: object) -> bool:
        """Pass the response to the client after a network delay, unless it is lost."""
        load = self._load
        if load.random.random() >= load.workload.params.response_loss_share:
            load.events.after(load.workload.client_delay_us(), self.end, response)
        return True

    def handle_disconnect(self) -> None:
        """Do nothing. The client notices a crash only through its timeout."""

    def end(self, response: object) -> None:
        """Run the callback once, with the response or with None after a timeout."""
        on_response, self._on_response = self._on_response, None
        if on_response is not None:
            on_response(response)


class KeyspaceWorkload:
    """Creates, alters and drops keyspaces, reads and writes in them, and checks the results."""

    def __init__(
        self,
        events: EventQueue,
        trace: Trace,
        workload: LeaderlessWorkload,
        processes: Sequence[Process],
        seed: int,
    ) -> None:
        """Prepare the workload. Nothing happens before `run`."""
        self.events = events
        self.workload = workload
        self.random = random_stream(seed, "keyspace_operator")
        self._trace = trace
        self._processes = processes
        self._names = {name: _KeyspaceState(name) for name in _NAMES}
        self._layouts: dict[int, bytes] = {}  # epoch -> encoded layout
        # (node, rollback count) -> highest epoch seen on that disk
        self._epochs: dict[tuple[str, int], int] = {}
        self._decoded: dict[bytes, Layout] = {}
        self._until_us = 0
        self._keys = 0

    def run(self, until_us: int) -> None:
        """Start changes and client requests at random times until `until_us`."""
        self._until_us = until_us
        self._poll_disks()
        if self.workload.params.keyspace_changes_per_s:
            self._random_change()
            self._random_request()

    def _pause_us(self, per_s: float) -> int:
        return int(self.random.expovariate(per_s / SECOND))

    def send(self, message: ClientRequest, on_response: Callable[[object], None]) -> None:
        """Send a request to a random node. `on_response` gets None if no response arrives."""
        call = _Call(self, message, on_response)
        process = self.random.choice(self._processes)
        self.events.after(self.workload.client_delay_us(), call.arrive, process)
        self.events.after(_GIVE_UP_US, call.end, None)

    # --- the operator ------------------------------------------------------------------------

    def _random_change(self) -> None:
        if self.events.now_us >= self._until_us:
            return
        self.events.after(
            self._pause_us(self.workload.params.keyspace_changes_per_s), self._random_change
        )
        name = self._names[self.random.choice(_NAMES)]
        if name.present is None:
            kind = self.random.choice((self._create, self._drop))
        elif not name.present:
            kind = self._create
        else:
            kind = self.random.choice((self._drop, self._drop, self._alter))
        kind(name)
        if self.workload.params.faults and self.random.random() < _CRASH_SHARE:
            delay_us = int(self.random.random() * 80 * MS)
            self.events.after(delay_us, self._crash_meta_leader)

    def _crash_meta_leader(self) -> None:
        if self.events.now_us < self._until_us:
            self.workload.count("crashes during a keyspace change")
            find_meta_leader(self._processes).crash("during a keyspace change")

    def _create(self, name: _KeyspaceState) -> None:
        requested_us = self.events.now_us
        name.creations += 1
        name.drop_acked_us = 0
        name.present = None
        counts = (name.creations, name.drops)

        def created() -> None:
            # no other change of this keyspace has been requested since
            if counts == (name.creations, name.drops):
                name.present, name.create_requested_us, name.create_acked_us = (
                    True,
                    requested_us,
                    self.events.now_us,
                )
                self._probe(name)

        settings = KeyspaceSettings(name.name, groups=4)
        self._request_change(CreateKeyspace(settings, self._epoch(), _TIMEOUT_MS), name, created)

    def _drop(self, name: _KeyspaceState) -> None:
        name.drops += 1
        name.create_acked_us = 0
        name.present = None
        counts = (name.creations, name.drops)

        def dropped() -> None:
            if counts == (name.creations, name.drops):
                name.present, name.drop_acked_us = False, self.events.now_us
                self._after_drop(name)

        self._request_change(DropKeyspace(name.name, self._epoch(), _TIMEOUT_MS), name, dropped)

    def _after_drop(self, name: _KeyspaceState) -> None:
        """After a drop, either read the keyspace's old keys or recreate it at once.

        Both happen while the nodes may still be removing the old rows.
        """
        if self.events.now_us >= self._until_us:
            return
        if self.random.random() < _RECREATE_SHARE:
            self._create(name)
            return
        self._probe(name)

    def _probe(self, name: _KeyspaceState) -> None:
        """Read some keys that were written to an earlier keyspace with this name."""
        for key in list(name.written)[-_PROBES:]:
            self._get(name, key)

    def _alter(self, name: _KeyspaceState) -> None:
        level = self.random.choice((ConsistencyLevel.QUORUM, ConsistencyLevel.ALL))
        change = AlterKeyspace(name.name, level, if_epoch=self._epoch(), timeout_ms=_TIMEOUT_MS)
        self._request_change(change, name, lambda: None)

    def _request_change(
        self, change: KeyspaceChange, name: _KeyspaceState, on_applied: Callable[[], None]
    ) -> None:
        kind = type(change).__name__

        def on_response(response: object) -> None:
            description = type(response).__name__ if response is not None else "no response"
            result = "applied" if isinstance(response, ChangeResponse) else "not confirmed"
            self.workload.count(f"keyspace changes {result}")
            self._trace.add(f"operator {kind} {name.name} {description}")
            if isinstance(response, ChangeResponse):
                on_applied()

        self._trace.add(f"operator requests {kind} {name.name}")
        self.send(change, on_response)

    def _epoch(self) -> int:
        return self._layout_of(self._processes[0]).epoch

    # --- the clients -------------------------------------------------------------------------

    def _random_request(self) -> None:
        if self.events.now_us >= self._until_us:
            return
        per_s = self.workload.params.keyspace_changes_per_s * _DATA_PER_CHANGE
        self.events.after(self._pause_us(per_s), self._random_request)
        name = self._names[self.random.choice(_NAMES)]
        if not name.written or self.random.random() < 0.4:
            self._put(name)
        else:
            self._get(name, self.random.choice(list(name.written)[-40:]))

    def _put(self, name: _KeyspaceState) -> None:
        self._keys += 1
        key, requested_us, drops = KEY_PREFIX + b"%d" % self._keys, self.events.now_us, name.drops
        created = name.create_acked_us > 0

        def on_response(response: object) -> None:
            if created and name.drops == drops:
                _check_keyspace_known(name, response)
            if isinstance(response, PutResponse):
                name.written[key] = (requested_us, self.events.now_us, drops)
                self.workload.count("churn puts ok")

        self.send(PutRequest(name.name, [key], [key], timeout_ms=_TIMEOUT_MS), on_response)

    def _get(self, name: _KeyspaceState, key: bytes) -> None:
        requested_us = self.events.now_us
        # Capture what is certain now, so that the check can detect changes during the read.
        create_requested_us, create_acked_us, drops = (
            name.create_requested_us,
            name.create_acked_us,
            name.drops,
        )
        dropped_us = name.drop_acked_us

        def on_response(response: object) -> None:
            exists = create_acked_us > 0 and name.drops == drops
            if exists:
                _check_keyspace_known(name, response)
            if not isinstance(response, GetResponse):
                return
            self.workload.count("churn gets ok")
            (record,) = response.records
            value = None if record is None else record.value
            if dropped_us and name.drop_acked_us == dropped_us:
                raise Violation("K1", f"dropped keyspace {name.name} served a read of {key!r}")
            put_us, stored_us, put_drops = name.written[key]
            if exists and stored_us < create_requested_us and value is not None:
                raise Violation(
                    "K1",
                    f"keyspace {name.name} was recreated at {create_requested_us} us, but returned"
                    f" {key!r}, which was stored at {stored_us} us",
                )
            same_keyspace = (
                put_drops == drops and put_us > create_acked_us and stored_us < requested_us
            )
            if exists and same_keyspace and value != key:
                raise Violation(
                    "K2",
                    f"the acknowledged write of key {key!r} in keyspace {name.name} is lost: a read"
                    f" returned {value!r}",
                )

        self.send(GetRequest(name.name, [key], timeout_ms=_TIMEOUT_MS), on_response)

    # --- checks of the disks -----------------------------------------------------------------

    def _poll_disks(self) -> None:
        if self.events.now_us < self._until_us:
            self.events.after(_POLL_US, self._poll_disks)
        self._check_disks()

    def _layout_of(self, process: Process) -> Layout:
        raw = process.disk.layout
        found = self._decoded.get(raw)
        if found is None:
            found = self._decoded[raw] = layout.decode(raw)
        return found

    def _check_disks(self) -> None:
        for process in self._processes:
            epoch = self._layout_of(process).epoch
            if self._layouts.setdefault(epoch, process.disk.layout) != process.disk.layout:
                raise Violation(
                    "L10",
                    f"{process.name} stored a different layout for epoch {epoch} than a node did "
                    "before",
                )
            disk = process.name, process.disk.rollback_count
            if epoch < self._epochs.get(disk, 0):
                raise Violation(
                    "L10",
                    f"{process.name} went back to an older layout, from epoch {self._epochs[disk]}"
                    f" to {epoch}",
                )
            self._epochs[disk] = epoch

    def layouts_agree(self) -> bool:
        """Return true if all nodes have the same cluster metadata, in memory and on disk."""
        self._check_disks()
        return len({process.disk.layout for process in self._processes}) == 1 and all(
            process.node is not None and layout.encode(process.node.layout) == process.disk.layout
            for process in self._processes
        )

    def stored_layouts(self) -> list[Layout]:
        """Return the layouts that were seen on any disk, in the order of their epochs."""
        return [self._decoded[raw] for _, raw in sorted(self._layouts.items())]

    def epochs(self) -> dict[str, int]:
        """Return the version (epoch) of the cluster metadata on each disk, by node name."""
        return {process.name: self._layout_of(process).epoch for process in self._processes}

    def check_final_state(self) -> None:
        """Raise `Violation` if nodes differ in their metadata or keep dropped keyspaces' rows."""
        if not self.layouts_agree():
            raise Violation(
                "L10",
                f"the nodes have different layouts at the end; epoch by node: {self.epochs()}",
            )
        for process in self._processes:
            kept = ids_with_rows(self._layout_of(process))
            left = [row_key for row_key in process.disk.rows if row_key[0] not in kept]
            if left:
                raise Violation(
                    "L10", f"{process.name} still has {len(left)} rows of dropped keyspaces"
                )
        self.workload.count("layouts", len(self._layouts))


def _check_keyspace_known(name: _KeyspaceState, response: object) -> None:
    """Raise `Violation` if a node rejected a request for a keyspace that certainly exists."""
    if isinstance(response, ErrorResponse) and response.failure.kind is ErrorKind.INVALID:
        raise Violation(
            "K2", f"keyspace {name.name} exists, but a node rejected it: {response.failure.reason}"
        )
