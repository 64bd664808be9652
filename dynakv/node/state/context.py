"""What the sub-machines of one node share: knobs, clocks, asks in flight, timers, effects."""

from collections.abc import Callable
from heapq import heappop, heappush
from random import Random

from msgspec import Struct
from xxhash import xxh3_64_intdigest

from dynakv import limits
from dynakv.core.clock_monitor import ClockMonitor
from dynakv.core.gossip.reachability import MemberView, Reachability
from dynakv.core.gossip.suspicion import Liveness
from dynakv.core.hlc import HybridClock
from dynakv.core.record import Record
from dynakv.core.store import metadata
from dynakv.core.store.cache import RecordCache
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.store.merkle import MerkleTrees
from dynakv.core.store.operations import PersistedState
from dynakv.core.topology.layout import Keyspace, Layout, NodeId, decode
from dynakv.node.messages import (
    REPLICA_DATA_RESPONSES,
    STORE,
    Effect,
    FailureReason,
    KeyStatus,
    LogEvent,
    Now,
    PeerFailure,
    SendRequest,
)
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.corrupt_rows import CorruptRows
from dynakv.node.state.gc_watermarks import GCWatermarks
from dynakv.node.state.metrics import Metrics
from dynakv.node.state.peer_latency import PeerLatency
from dynakv.node.state.pending_writes import PendingWrites
from dynakv.node.state.placement import FormerGroups, Placement
from dynakv.node.state.tasks import RepairQueue, Tasks
from dynakv.node.state.throttle import BackgroundThrottle, SerialQueue

ResponseCallback = Callable[[object], None]  # gets the reply to an ask


# Gets a keyspace, a replica, records of it that some other replica took and this one perhaps not,
# and what the replica said to them (None: nothing).
MissedWriteCallback = Callable[[Placement, NodeId, list[Record], KeyStatus | None], None]


class RepairDiff(Struct, frozen=True):
    """Outlines by key that one replica of a group has and the other one lacks: a session's page."""

    placement: Placement
    group: int
    peer: NodeId
    local: dict[bytes, Record]
    remote: dict[bytes, Record]


class Context:
    """The state shared by a node's sub-machines; only the node's own turn touches it."""

    by_name: dict[str, Placement]
    restored: (
        bool  # a former layout may have had keyspaces that this one lacks (`node/topology/sync.py`)
    )

    def __init__(
        self, remembered: PersistedState, config: NodeConfig, random: Random, now: Now
    ) -> None:
        """Begin a life of the node at the moment `now`, with the layout it remembers."""
        layout = decode(remembered.layout)
        self.config = config
        self.node_id = config.node_id
        self.random = random
        self.now = now
        self.persisted = remembered
        self.writer = remembered.incarnation
        self.clock = HybridClock(remembered.hlc_upper_bound_ms, config.clock_offset_ms_max)
        self.guard = ClockMonitor(
            now.wall_ms, now.mono_ms, len(layout.members), config.clock_offset_ms_max
        )
        self.cache = RecordCache(config.cache_bytes_max)
        self.trees = MerkleTrees(empty=remembered.empty)
        self.gc_watermarks = GCWatermarks(remembered.metadata)
        self.count_queue = SerialQueue()  # of counts on disk
        # Groups that forgot what they held answer nothing. With each the replicas merged since.
        self.recovering: dict[tuple[int, int], dict[NodeId, None]] = {
            (keyspace, group): {}
            for keyspace, group, _ in metadata.group_entries(
                remembered.metadata, metadata.RECOVERING
            )
        }
        self.former_groups = FormerGroups(self.recovering)
        self.corrupt_rows = CorruptRows(config.corruption_repair_delay_ms)
        self.repair_queue = RepairQueue()
        self.missed: MissedWriteCallback = _nobody_keeps  # what a replica did not take of a write
        self.differing: Callable[[RepairDiff], None] = _nobody_looks  # what sessions find
        self.on_layout: list[Callable[[], None]] = []  # called after each that came in force
        self.pending_writes = PendingWrites(self._ask_store)
        self.tasks = Tasks()
        self.repair_paused = not config.repair  # operators may pause and resume it
        self.metrics = Metrics()
        self.effects: list[Effect] = []
        self.layout = layout
        self.layout_digest = layout.digest()
        self.newest_epoch = layout.epoch  # of any layout of this cluster that was heard of
        # Keyspace id -> the oldest epoch served by the layout that is being made durable.
        self.accepts_next: dict[int, int] = {}
        self.peers = [m.node_id for m in layout.members if m.node_id != config.node_id]
        self.disk_backlogged = False  # too much waits for it: nothing more is saved here for now
        self.disk_usage = DiskUsage.NORMAL  # of this node's disk
        self.full_peers: dict[str, DiskUsage] = {}  # of the others' disks, where not ROOMY
        self.client_addresses: dict[str, str] = {}  # of the peers heard from
        self.foreign: dict[str, str] = {}  # peers that cannot be worked with, and why
        self.beliefs: Callable[[], dict[str, Liveness]] = dict  # what gossip says of the peers
        self.latency = PeerLatency([self.node_id, *self.peers], config.hedge_delay_ms)
        self.throttle = BackgroundThrottle(config.repair_duty_cycle_percent)
        self.reachability = Reachability(self.peers, now.mono_ms, config.suspect_timeout_ms)
        self.peer_epochs: dict[str, tuple[int, int]] = {}  # incarnation, epoch of its layout
        self.beaten: dict[str, None] = {}  # peers that answered a heartbeat of this life
        self.unsure: dict[str, None] = {}  # peers that may have forgotten what they held
        self.by_id: dict[int, Placement] = {}
        self._place()
        self.run_id = _life(remembered, now)
        self._calls = self.run_id % (1 << 24) << 40  # so a reply to a former life matches nothing
        self._asks: dict[int, tuple[ResponseCallback, str]] = {}
        # What waits for each moment, and these moments as a heap.
        self._timers: dict[int, list[Callable[[], None]]] = {}
        self._due: list[int] = []

    def apply_layout(self, layout: Layout) -> None:
        """Put a durable layout in force.

        What is under way goes on with the placement it began with. What memory holds of dropped
        keyspaces is let go of. O(entries of the cache) where there are any.
        """
        assert layout.epoch > self.layout.epoch
        before = self.by_id
        self.layout = layout
        self.layout_digest = layout.digest()
        self.newest_epoch = max(self.newest_epoch, layout.epoch)
        self._place()
        self._follow_members()
        for keyspace, placement in self.by_id.items():
            if keyspace not in before:
                self.trees.add_keyspace(keyspace)
            elif placement is not before[keyspace]:
                self._find_trees(placement, before[keyspace])
        for keyspace in before:
            if keyspace not in self.by_id:
                for memory in (
                    self.cache,
                    self.trees,
                    self.corrupt_rows,
                    self.pending_writes,
                    self.tasks,
                ):
                    memory.drop(keyspace)
        for hear in self.on_layout:
            hear()

    def _follow_members(self) -> None:
        peers = [m.node_id for m in self.layout.members if m.node_id != self.node_id]
        if peers != self.peers:
            self.peers = peers
            self.reachability.set_peers(peers, self.now.mono_ms)
            self.latency.set_peers([self.node_id, *peers])
            self.guard.set_peers(peers)

    def _find_trees(self, placement: Placement, before: Placement) -> None:
        """Have the trees made of groups that came to this node and are not known to be empty."""
        for group, held in enumerate(placement.is_leaderless_replica):
            came = held and not before.is_leaderless_replica[group]
            if came and not self.trees.is_known(placement.keyspace_id, group):
                self.trees.invalidate(placement.keyspace_id, group)

    def _place(self) -> None:
        placements = [self._placement_of(keyspace) for keyspace in self.layout.all_keyspaces]
        self.by_id = {placement.keyspace_id: placement for placement in placements}
        seen = placements[: len(self.layout.keyspaces)]  # by clients, who know no meta group
        self.by_name = {placement.name: placement for placement in seen}

    def _placement_of(self, keyspace: Keyspace) -> Placement:
        known = self.by_id.get(int(keyspace.keyspace_id))
        same = known is not None and known.keyspace == keyspace
        return known if known is not None and same else Placement(keyspace, self.config.node_id)

    def leaderless_groups(self) -> list[tuple[int, int]]:
        """Return the groups (keyspace id, group) of which this node is a replica. O(groups)."""
        return [
            (keyspace, group)
            for keyspace, placement in self.by_id.items()
            for group, held in enumerate(placement.is_leaderless_replica)
            if held
        ]

    def wall_now_ms(self) -> int:
        """Return the wall clock to judge by now."""
        return self.guard.wall_now_ms(self.now.mono_ms)

    def epoch_of(self, peer: str) -> int | None:
        """Return the epoch of the layout that a peer was heard to have in force."""
        known = self.peer_epochs.get(peer)
        return None if known is None else known[1]

    def is_full_for(self, keyspace_id: int) -> bool:
        """Say whether the disk has no room for more of a keyspace.

        There always is some for the meta group: what it decides may make room again.
        """
        return bool(self.disk_usage) and not self.is_meta(keyspace_id)

    def is_meta(self, keyspace_id: int) -> bool:
        """Say whether a keyspace is that of the group that decides the layouts."""
        return keyspace_id == self.layout.meta.keyspace_id

    def member_views(self) -> dict[str, MemberView]:
        """Return what this node believes of each member."""
        beliefs = self.beliefs()
        views = {str(self.node_id): MemberView(True, self.config.client_address, 0, Liveness.ALIVE)}
        for peer in self.peers:
            address = self.client_addresses.get(peer, "")
            offset_ms = self.guard.peer_offset_ms(peer)
            views[peer] = MemberView(
                self.reachability.is_up(peer), address, offset_ms, beliefs.get(peer, Liveness.ALIVE)
            )
        return views

    def send_request(
        self,
        to: str,
        message: object,
        deadline_ms: int,
        on_response: ResponseCallback,
        *,
        timed: bool = True,
    ) -> int:
        """Hand a message to a peer or STORE; `on_response` gets the one reply. Return the call id.

        `timed`: how long the reply takes says how fast the peer is.
        """
        self._calls = call = self._calls + 1
        self._asks[call] = (on_response, to)
        if timed:
            self.latency.start_request(to, call, self.now.mono_ms)
        self.effects.append(SendRequest(call, to, message, deadline_ms))
        return call

    def _ask_store(self, message: object, then: ResponseCallback, deadline_ms: int) -> None:
        self.send_request(STORE, message, deadline_ms, then)

    def cancel_request(self, call: int) -> None:
        """Ignore the reply to this call, if it still comes."""
        waiting = self._asks.pop(call, None)
        if waiting is not None:
            self.latency.end_request(waiting[1], call)

    def handle_response(self, call: int, reply: object) -> None:
        """Give a reply to whoever waits for it; one that nobody waits for is dropped."""
        waiting = self._asks.pop(call, None)
        if waiting is None:
            return
        then, to = waiting
        self.latency.end_request(to, call)
        if self.unsure and to in self.unsure and isinstance(reply, REPLICA_DATA_RESPONSES):
            reply = PeerFailure(FailureReason.RECOVERING)
        failed = isinstance(reply, PeerFailure)
        if failed and reply.reason is FailureReason.UNREACHABLE and self.reachability.mark_down(to):  # type: ignore[attr-defined]
            self.log_event("peer_down", peer=to, why="unreachable")
        then(reply)
        if not failed and to != STORE and not self.reachability.is_up(to):
            self.peer_answered(to)

    def peer_answered(self, peer: str) -> None:
        """Take note that a peer can be reached: it gave a good reply, to whatever it was asked."""
        if peer not in self.foreign and self.reachability.record_response(peer, self.now.mono_ms):
            self.log_event("peer_up", peer=peer)

    def call_at(self, mono_ms: int, wake: Callable[[], None]) -> None:
        """Call `wake` in the first tick at or after this monotonic moment, in coarse buckets."""
        bucket = _rounded_up(mono_ms, limits.clock.TIMER_BUCKET_MS)
        waiting = self._timers.get(bucket)
        if waiting is None:
            self._timers[bucket] = [wake]
            heappush(self._due, bucket)
        else:
            waiting.append(wake)

    def cancel_timer(self, mono_ms: int, wake: Callable[[], None]) -> None:
        """Let go of what was given to `call_at`, unless its tick has begun. O(timers of its
        bucket).
        """
        waiting = self._timers.get(_rounded_up(mono_ms, limits.clock.TIMER_BUCKET_MS), [])
        if wake in waiting:
            waiting.remove(wake)

    def run_timers(self) -> None:
        """Call what is due."""
        due = self._due
        while due and due[0] <= self.now.mono_ms:
            for wake in self._timers.pop(heappop(due)):
                wake()

    def wake_at(self) -> int | None:
        """Return the next monotonic moment at which `run_timers` has work."""
        return self._due[0] if self._due else None

    def deadline(self, timeout_ms: int) -> int:
        """Return the end of an attempt that begins now, rounded up to its bucket."""
        end_ms = self.now.mono_ms + (timeout_ms or self.config.request_timeout_ms)
        return _rounded_up(end_ms, limits.api.DEADLINE_BUCKET_MS)

    def log_event(self, event: str, **fields: str | int) -> None:
        """Report a rare change of state."""
        self.effects.append(LogEvent(event, fields))


def _life(remembered: PersistedState, now: Now) -> int:
    """Return a name for a life: another one each time, also on an old copy of the directory."""
    began = (remembered.incarnation, remembered.starts, now.wall_ms, now.mono_ms)
    return xxh3_64_intdigest(b"life\0%016x\0%d\0%d\0%d" % began) or 1


def _nobody_keeps(
    placement: Placement, peer: NodeId, records: list[Record], outcome: KeyStatus | None
) -> None:
    """Keep no hints, as long as nobody offers to (`node/hints/service.py`)."""


def _nobody_looks(found: RepairDiff) -> None:
    """Raise no alarm, as long as nobody offers to (`node/repair/under_replication.py`)."""


def _rounded_up(mono_ms: int, bucket_ms: int) -> int:
    return -(-mono_ms // bucket_ms) * bucket_ms
