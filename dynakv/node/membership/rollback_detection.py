"""Detects that a restarted node has lost data that it had acknowledged.

A data directory that was wiped, or rolled back without `dynakv restore`, looks healthy to the node
itself, so its peers have to notice the loss. Two numbers make that possible. Every *run* (one
lifetime of the node's process) has a unique ID. The *commit sequence number* counts the
transactions that the node's disk has committed. A node sends both with every batch of messages.

For each peer, a node records the run and the highest commit sequence number that it has seen. This
pair is the peer's *last seen commit* (`LastSeen`). The node persists it once per second, and sends
it back to the peer in every heartbeat. It also sends the pair in response to a join request.
Otherwise two wiped nodes could form a quorum before the first heartbeat of a third reaches them.

A node checks each such report against the list of its own runs on its disk. It has lost data if the
run is not in the list, or if the number is beyond the end of that run. For example, a peer reports
commit 900 of run A, but the disk says that run A ended at commit 700. The node then marks all its
shard groups as recovering (`node/repair/recovery.py`), and its Raft replicas rejoin under new IDs.
It accepts the heartbeat only once that is durable.

When a peer sees a new run of a node, it suspects a rollback and does not count the node's reads
towards quorums. The suspicion ends when the node accepts a heartbeat with the last seen commit. The
node needs that heartbeat anyway before it counts as up.

Reused node IDs: a node that was removed and a later node with the same ID are different cluster
members (`Member.joined_epoch`). What a peer saw of the first does not apply to the second, so the
peer discards it when the membership changes. Messages sent under a cluster layout from before the
node joined are not used for these checks.

Duplicate processes: two processes may run under one node ID, one of them on a copied or empty data
directory. For example, a second process takes over the node's address while the first can still
reach the other nodes. Both would count as the same replica, which is unsafe.

The first process detects this from the heartbeats. A run that has ended commits nothing more. If a
peer keeps reporting higher commits of another run, that run must therefore still be alive. The
process that receives these reports halts, because the peer sends its requests to the other one. One
higher report is not enough, because the messages of an ended run can arrive late, although not for
seconds. The number must rise `DUPLICATE_EVIDENCE_STEPS` times, at least `DUPLICATE_EVIDENCE_GAP_MS`
apart. By then, a second process with an older or empty directory is still recovering, so it has not
served a read that lacks the first process's writes.

Limitations: a loss goes undetected if no peer has a record of the lost commits, because all peers
were killed within a second of them, or if the peers that have one are unreachable. If those peers
stay unreachable during `RUNS_KEPT` further runs that other peers see, the loss is not detected
later either. A run that is missing from the list may then just have been evicted from it. A healthy
node must never conclude that it has lost data, because all nodes could do so at once.
"""

from collections.abc import Callable

from msgspec import UNSET, msgpack

from dynakv import limits
from dynakv.core.store import metadata
from dynakv.core.store.operations import PersistedState, PutMetadata
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import Header
from dynakv.node.state.context import Context

# The last commit that a node has seen from a peer: a run ID and a commit sequence number.
LastSeen = tuple[int, int]
NEVER_SEEN: LastSeen = (0, 0)
# The last report that counted as progress, its time, and the number of rises so far.
_RunProgress = tuple[LastSeen, int, int]
_RunStart = tuple[int, int]  # A run ID, and the commit sequence number at which that run started.


class RollbackDetector:
    """Detects that this node has lost acknowledged data, and helps its peers do the same.

    It records the last commit that it has seen from each peer, as a run (process lifetime) and a
    commit sequence number. It also checks that the commits that peers have seen from this node are
    still on the local disk.
    """

    def __init__(self, ctx: Context, on_data_loss: Callable[[str], None]) -> None:
        """Record this start of the process on disk, and load what was last seen of each peer.

        `on_data_loss(reason)` is called if a peer reports a commit of this node that the disk no
        longer has.
        """
        self._ctx = ctx
        self._on_data_loss = on_data_loss
        persisted, self.run_id = ctx.store.persisted, ctx.runtime.run_id
        # This node's runs, each with the commit sequence number at which it started.
        self._runs = _append_run(persisted, self.run_id)
        self._contacted = False  # A peer has contacted this run.
        self._lost_runs: list[int] = [
            run_id for run_id, _ in _decode_runs(persisted.metadata.get(metadata.LOST_RUNS))
        ]
        self._recording_loss = False
        # By peer, the progress that it reports for another run of this node.
        self._other_run_progress: dict[str, _RunProgress] = {}
        # Called with a peer that needs a heartbeat soon, because it is suspected of a rollback.
        self.on_suspected_rollback: Callable[[str], None] = lambda _: None
        self._joined_epochs = self._read_joined_epochs()
        self._last_seen: dict[str, LastSeen] = {
            peer: last_seen
            for peer, encoded in metadata.peer_entries(persisted.metadata, metadata.PEER)
            for last_seen, joined_epoch in [_decode_peer_entry(encoded)]
            if peer in ctx.peers.ids and joined_epoch == self._joined_epochs[peer]
        }
        self._persisted_last_seen = dict(self._last_seen)  # The values on disk.
        self._persist({metadata.RUNS: msgpack.encode(self._runs)})
        ctx.topology.subscribe(self._remove_former_members)
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + limits.membership.PEER_STATE_PERSIST_MS,
            self._persist_last_seen,
        )

    def _read_joined_epochs(self) -> dict[str, int]:
        """Return by node ID the version of the cluster layout in which each member joined."""
        members = self._ctx.topology.layout.members
        return {m.node_id: 0 if m.joined_epoch is UNSET else m.joined_epoch for m in members}

    # --- what this node has seen --------------------------------------------------------------

    def handle_header(self, header: Header) -> None:
        """Record the latest commit of the peer that sent a message header, or notice its restart.

        If the header comes from another run (process lifetime) than the recorded one, the peer is
        suspected of having lost data. Its reads then do not count towards quorums until it confirms
        the recorded commit. A header from the recorded run clears the suspicion.
        """
        peer, run_id, sequence = header.node_id, header.run_id, header.commit_sequence
        if header.epoch < self._joined_epochs.get(peer, 0):
            return
        known = self._last_seen.get(peer)
        if known is None:
            self._last_seen[peer] = (run_id, sequence)
        elif known[0] != run_id:
            if self._ctx.peers.suspect_rollback(peer):
                self.on_suspected_rollback(peer)
        else:
            if sequence > known[1]:
                self._last_seen[peer] = (run_id, sequence)
            self._ctx.peers.clear_rollback_suspicion(peer)

    def last_seen_of(self, peer: str) -> LastSeen:
        """Return the run ID and commit sequence number of the last commit seen from a peer.

        Heartbeats send this pair to the peer, which checks that its disk still has that commit.
        """
        return self._last_seen.get(peer, NEVER_SEEN)

    def record_confirmation(self, peer: str, last_seen: LastSeen, run_id: int) -> None:
        """Stop suspecting a restarted peer of data loss, because it has accepted a heartbeat.

        That heartbeat carried `last_seen`, the peer's last known commit before the restart. The
        peer either still has that commit or has started to recover. `run_id` identifies its new
        process, which is tracked from now on.
        """
        known = self._last_seen.get(peer, NEVER_SEEN)
        if known[0] == last_seen[0] != run_id:
            # The next frame provides the commit sequence number.
            self._last_seen[peer] = (run_id, 0)
            self._ctx.peers.clear_rollback_suspicion(peer)

    def _persist_last_seen(self) -> None:
        """Periodically write the last seen commit of each peer to disk, if it has changed."""
        ctx = self._ctx
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + limits.membership.PEER_STATE_PERSIST_MS,
            self._persist_last_seen,
        )
        changed = {
            p: last_seen
            for p, last_seen in self._last_seen.items()
            if self._persisted_last_seen.get(p) != last_seen
        }
        if changed and not ctx.store.is_low_on_space:
            self._persisted_last_seen.update(changed)
            entries = {
                metadata.peer_key(metadata.PEER, peer): msgpack.encode(
                    (*last_seen, self._joined_epochs[peer])
                )
                for peer, last_seen in changed.items()
            }
            self._persist(entries)

    def _remove_former_members(self) -> None:
        """Discard the last seen commits of removed nodes, so that their IDs can be used again."""
        before, self._joined_epochs = self._joined_epochs, self._read_joined_epochs()
        gone = [
            peer for peer in self._last_seen if self._joined_epochs.get(peer) != before.get(peer)
        ]
        for peer in gone:
            del self._last_seen[peer]
            self._persisted_last_seen.pop(peer, None)
            self._ctx.peers.clear_rollback_suspicion(peer)
        if gone:
            self._persist(dict.fromkeys(metadata.peer_key(metadata.PEER, peer) for peer in gone))

    def _persist(self, entries: dict[str, bytes] | dict[str, None]) -> None:
        self._ctx.runtime.send_request(STORE, PutMetadata({**entries}), 0, lambda _: None)

    # --- what peers have seen ----------------------------------------------------------------

    def check_last_seen(self, sender: str, last_seen: LastSeen, epoch: int) -> bool:
        """Check that the disk still has the last commit that a peer has seen from this node.

        If it does not, this node has lost data and starts to recover. The node halts if the peer's
        reports show that another process is running under its ID.

        Args:
            sender: The peer's node ID.
            last_seen: The run ID and the commit sequence number that the peer last saw.
            epoch: The version of the peer's cluster layout.

        Returns:
            True if this node has the commit or has durably recorded its loss. Only then may it
            accept the peer's heartbeat.
        """
        if not self._contacted:
            self._contacted = True
            self._persist({metadata.LAST_CONTACTED_RUN: msgpack.encode(self.run_id)})
        # The report is about an earlier member with this ID.
        if epoch < self._joined_epochs.get(self._ctx.node_id, 0):
            return True
        if self._is_duplicate_running(sender, last_seen):
            reason = f"another process runs as node {self._ctx.node_id}, according to {sender}"
            self._ctx.runtime.halt(
                f"{reason}. Stop one of the two, or give it its own node ID and data directory."
            )
            return False
        if self._has_commits(last_seen) or last_seen[0] in self._lost_runs:
            return True
        if not self._recording_loss:
            self._recording_loss = True
            run_id, sequence = last_seen
            self._on_data_loss(
                f"{sender} saw this node reach commit sequence number {sequence} in an earlier "
                f"process (run ID {run_id:016x}), but the data directory does not have that commit"
            )
            lost_runs = [*self._lost_runs, run_id][-limits.membership.RUNS_KEPT :]
            # The store writes this after the groups' recovery marks.
            message = PutMetadata(
                {
                    metadata.LOST_RUNS: msgpack.encode(
                        [(lost_run_id, 0) for lost_run_id in lost_runs]
                    )
                }
            )

            def on_durable(_: object) -> None:
                self._recording_loss = False
                self._lost_runs = lost_runs

            self._ctx.runtime.send_request(STORE, message, 0, on_durable)
        return False

    def check_join_response(self, sender: str, last_seen: LastSeen, epoch: int) -> None:
        """Check the last seen commit in a member's join response, before this node serves anything.

        The arguments are those of `check_last_seen`.
        """
        if not self._has_commits(last_seen):
            self.check_last_seen(sender, last_seen, epoch)

    def _is_duplicate_running(self, sender: str, last_seen: LastSeen) -> bool:
        """Return True if a peer keeps seeing new commits from another process with this node's ID.

        The reports of different peers are not compared, because each peer may have last seen an
        earlier process at a different commit sequence number.
        """
        if last_seen[0] in (0, self.run_id):
            return False
        now_ms = self._ctx.runtime.now.mono_ms
        (run_id, sequence), since_ms, steps = self._other_run_progress.get(
            sender, (NEVER_SEEN, 0, 0)
        )
        if last_seen[0] != run_id:
            self._other_run_progress[sender] = (last_seen, now_ms, 0)
        elif (
            last_seen[1] > sequence
            and now_ms - since_ms >= limits.membership.DUPLICATE_EVIDENCE_GAP_MS
        ):
            self._other_run_progress[sender] = (last_seen, now_ms, steps + 1)
            return steps + 1 >= limits.membership.DUPLICATE_EVIDENCE_STEPS
        return False

    def _has_commits(self, last_seen: LastSeen) -> bool:
        run_id, sequence = last_seen
        if run_id in (0, self.run_id):
            return True
        for position, (listed_run_id, _) in enumerate(self._runs):
            if listed_run_id == run_id:
                # The run ended where the next one started.
                return sequence <= self._runs[position + 1][1]
        # Runs that were evicted from a full list ended before the oldest remaining one started.
        if sequence <= (self._runs[0][1] if len(self._runs) == limits.membership.RUNS_KEPT else 0):
            return True
        # A run that ended before it was added to the list committed nothing. Peers saw only the
        # number at which it started, and the next run started at the same number.
        return any(sequence == start_sequence for _, start_sequence in self._runs)


def _append_run(persisted: PersistedState, run_id: int) -> list[_RunStart]:
    """Return this node's recent runs (process lifetimes), with the one that starts now added.

    The list has at most `RUNS_KEPT` items. If it is full and no peer is known to have contacted the
    last two runs, the previous run is evicted instead of the oldest. Otherwise a node that restarts
    repeatedly without reaching its peers would evict the run that they know.
    """
    runs = _decode_runs(persisted.metadata.get(metadata.RUNS))
    last_contacted, start_sequence = (
        persisted.metadata.get(metadata.LAST_CONTACTED_RUN),
        persisted.commit_sequence,
    )
    if len(runs) == limits.membership.RUNS_KEPT and last_contacted is not None:
        last = msgpack.decode(last_contacted)
        if last not in (runs[-1][0], runs[-2][0]):
            start_sequence = runs.pop()[1]
    return [*runs, (run_id, start_sequence)][-limits.membership.RUNS_KEPT :]


def _decode_peer_entry(encoded: bytes) -> tuple[LastSeen, int]:
    """Decode a peer's persisted last seen commit, and the layout version in which it joined."""
    run_id, sequence, joined_epoch = msgpack.decode(encoded, type=tuple[int, int, int])
    return (run_id, sequence), joined_epoch


def _decode_runs(encoded: bytes | None) -> list[_RunStart]:
    return [] if encoded is None else msgpack.decode(encoded, type=list[_RunStart])
