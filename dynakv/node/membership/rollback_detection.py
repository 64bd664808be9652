"""Detects that a restarted node has lost data that it had acknowledged.

A data directory that was wiped, or rolled back without `dynakv restore`, looks healthy to the node
itself, so its peers have to notice the loss. Every *run* (one start of the process) has a unique
ID. Each frame header carries that ID and the number of transactions that the node has committed.
Every node records the run and the highest number that it has seen from each peer, persists them
once per second, and sends them back in every heartbeat. This pair is called a *claim*.

A node checks each claim about itself against the list of its own runs on its disk. It has lost data
if the run is not in the list, or if the number is beyond the end of that run. It then marks all its
shard groups as recovering (`node/repair/recovery.py`), and its Raft members rejoin under new IDs.
It accepts the heartbeat only once that is durable.

Until a new run has accepted a peer's claim, the peer suspects a rollback and does not count the
node's responses towards quorums. This takes one heartbeat, which the node needs anyway before it
counts as up.

Reused node IDs: a node that was removed and a later node with the same ID are different members
(`Member.joined_epoch`), and claims about the first do not apply to the second. A claim is discarded
when a layout with a different member of that ID becomes active. Frames from a node with an older
layout neither make claims nor count as a run.

Duplicate processes: a run that has ended commits nothing more. If a peer sees another run of this
node make progress, a second process is using this node's ID with a copied or empty directory. For
example, that process may have taken over the node's address while this one can still reach the
other nodes. Both would count as the same replica, so this process halts, because it is the one that
the peer does not send its requests to. Frames of an ended run can arrive late and out of order, but
not for seconds. The claim must therefore rise `DUPLICATE_EVIDENCE_STEPS` times, at least
`DUPLICATE_EVIDENCE_GAP_MS` apart. At that point, a process that started from an older or empty
directory is still recovering, so it has not served a read that lacks this process's writes.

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

Claim = tuple[int, int]  # A run ID, and the highest commit number that was seen from that run.
NO_CLAIM: Claim = (0, 0)
# The last claim that counted as progress, its time, and the number of rises so far.
_RunProgress = tuple[Claim, int, int]


class RollbackDetector:
    """Tracks the runs of this node and of its peers, and checks claims about this node."""

    def __init__(self, ctx: Context, on_data_loss: Callable[[str], None]) -> None:
        """Record a new run. `on_data_loss(reason)` is called if a claim reveals lost commits."""
        self._ctx = ctx
        self._on_data_loss = on_data_loss
        persisted, self.run_id = ctx.store.persisted, ctx.runtime.run_id
        # This node's runs, each with the commit number at which it started.
        self._runs = _append_run(persisted, self.run_id)
        self._contacted = False  # A peer has contacted this run.
        self._lost_runs: list[int] = [
            run_id for run_id, _ in _decode_claims(persisted.metadata.get(metadata.LOST_RUNS))
        ]
        self._recording_loss = False
        # By peer, the progress that it reports for another run of this node.
        self._other_run_progress: dict[str, _RunProgress] = {}
        # Called with a peer that needs a heartbeat soon, because it is suspected of a rollback.
        self.on_suspected_rollback: Callable[[str], None] = lambda _: None
        self._joined_epochs = self._read_joined_epochs()
        self._claims: dict[str, Claim] = {
            peer: claim
            for peer, encoded in metadata.peer_entries(persisted.metadata, metadata.PEER)
            for claim, joined_epoch in [_decode_peer_entry(encoded)]
            if peer in ctx.peers.ids and joined_epoch == self._joined_epochs[peer]
        }
        self._persisted_claims = dict(self._claims)  # The claims that are on disk.
        self._persist({metadata.RUNS: msgpack.encode(self._runs)})
        ctx.topology.subscribe(self._remove_former_members)
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + limits.membership.PEER_STATE_PERSIST_MS, self._persist_claims
        )

    def _read_joined_epochs(self) -> dict[str, int]:
        """Return the epoch at which each current member joined, by node ID."""
        members = self._ctx.topology.layout.members
        return {m.node_id: 0 if m.joined_epoch is UNSET else m.joined_epoch for m in members}

    # --- claims about peers ------------------------------------------------------------------

    def handle_header(self, header: Header) -> None:
        """Record the sender's run and commit number. This is called for every frame."""
        peer, run_id, sequence = header.node_id, header.run_id, header.commit_sequence
        if header.epoch < self._joined_epochs.get(peer, 0):
            return
        known = self._claims.get(peer)
        if known is None:
            self._claims[peer] = (run_id, sequence)
        elif known[0] != run_id:
            if self._ctx.peers.suspect_rollback(peer):
                self.on_suspected_rollback(peer)
        else:
            if sequence > known[1]:
                self._claims[peer] = (run_id, sequence)
            self._ctx.peers.clear_rollback_suspicion(peer)

    def claim_for(self, peer: str) -> Claim:
        """Return the claim about a peer that this node sends to it in heartbeats."""
        return self._claims.get(peer, NO_CLAIM)

    def record_accepted_claim(self, peer: str, claim: Claim, run_id: int) -> None:
        """Record that a peer's new run has accepted `claim`, so that its responses count again."""
        known = self._claims.get(peer, NO_CLAIM)
        if known[0] == claim[0] != run_id:
            self._claims[peer] = (run_id, 0)  # The next frame provides the commit number.
            self._ctx.peers.clear_rollback_suspicion(peer)

    def _persist_claims(self) -> None:
        """Persist the claims that have changed, in one small operation for all peers."""
        ctx = self._ctx
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + limits.membership.PEER_STATE_PERSIST_MS, self._persist_claims
        )
        changed = {
            p: claim for p, claim in self._claims.items() if self._persisted_claims.get(p) != claim
        }
        if changed and not ctx.store.disk_usage:
            self._persisted_claims.update(changed)
            entries = {
                metadata.peer_key(metadata.PEER, peer): msgpack.encode(
                    (*claim, self._joined_epochs[peer])
                )
                for peer, claim in changed.items()
            }
            self._persist(entries)

    def _remove_former_members(self) -> None:
        """Discard the claims about former members. A new member with the same ID starts afresh."""
        before, self._joined_epochs = self._joined_epochs, self._read_joined_epochs()
        gone = [peer for peer in self._claims if self._joined_epochs.get(peer) != before.get(peer)]
        for peer in gone:
            del self._claims[peer]
            self._persisted_claims.pop(peer, None)
            self._ctx.peers.clear_rollback_suspicion(peer)
        if gone:
            self._persist(dict.fromkeys(metadata.peer_key(metadata.PEER, peer) for peer in gone))

    def _persist(self, entries: dict[str, bytes] | dict[str, None]) -> None:
        self._ctx.runtime.send_request(STORE, PutMetadata({**entries}), 0, lambda _: None)

    # --- claims about this node --------------------------------------------------------------

    def check_claim(self, sender: str, claim: Claim, epoch: int) -> bool:
        """Check a peer's claim about this node, and start recovery if it reveals data loss.

        Returns True if this node has the claimed commits, or has durably recorded their loss.
        `epoch` is the epoch of the peer's layout. The node halts if the claim reveals a duplicate
        process.
        """
        if not self._contacted:
            self._contacted = True
            self._persist({metadata.LAST_CONTACTED_RUN: msgpack.encode(self.run_id)})
        # The claim is about an earlier member with this ID.
        if epoch < self._joined_epochs.get(self._ctx.node_id, 0):
            return True
        if self._is_duplicate_running(sender, claim):
            reason = f"another process runs as node {self._ctx.node_id}, according to {sender}"
            self._ctx.runtime.halt(
                f"{reason}. Stop one of the two, or give it its own node ID and data directory."
            )
            return False
        if self._has_commits(claim) or claim[0] in self._lost_runs:
            return True
        if not self._recording_loss:
            self._recording_loss = True
            run_id, sequence = claim
            self._on_data_loss(
                f"{sender} saw commit {sequence} in run {run_id:016x} of this node,"
                " but the data directory does not have it"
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

    def _is_duplicate_running(self, sender: str, claim: Claim) -> bool:
        """Return True if a peer's claims show that another run of this node is still committing.

        The claims of different peers are not compared, because each peer may have last seen an
        ended run at a different commit number.
        """
        if claim[0] in (0, self.run_id):
            return False
        now_ms = self._ctx.runtime.now.mono_ms
        (run_id, sequence), since_ms, steps = self._other_run_progress.get(sender, (NO_CLAIM, 0, 0))
        if claim[0] != run_id:
            self._other_run_progress[sender] = (claim, now_ms, 0)
        elif (
            claim[1] > sequence and now_ms - since_ms >= limits.membership.DUPLICATE_EVIDENCE_GAP_MS
        ):
            self._other_run_progress[sender] = (claim, now_ms, steps + 1)
            return steps + 1 >= limits.membership.DUPLICATE_EVIDENCE_STEPS
        return False

    def _has_commits(self, claim: Claim) -> bool:
        run_id, sequence = claim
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


def _append_run(persisted: PersistedState, run_id: int) -> list[Claim]:
    """Return the list of this node's runs with a new one added, limited to `RUNS_KEPT` items.

    If the list is full and no peer is known to have contacted the last two runs, the previous run
    is evicted instead of the oldest. Otherwise a node that restarts repeatedly without reaching its
    peers would evict the run that they know.
    """
    runs = _decode_claims(persisted.metadata.get(metadata.RUNS))
    last_contacted, start_sequence = (
        persisted.metadata.get(metadata.LAST_CONTACTED_RUN),
        persisted.commit_sequence,
    )
    if len(runs) == limits.membership.RUNS_KEPT and last_contacted is not None:
        last = msgpack.decode(last_contacted)
        if last not in (runs[-1][0], runs[-2][0]):
            start_sequence = runs.pop()[1]
    return [*runs, (run_id, start_sequence)][-limits.membership.RUNS_KEPT :]


def _decode_peer_entry(encoded: bytes) -> tuple[Claim, int]:
    """Decode the persisted claim about a peer, and the epoch at which that peer joined."""
    run_id, sequence, joined_epoch = msgpack.decode(encoded, type=tuple[int, int, int])
    return (run_id, sequence), joined_epoch


def _decode_claims(encoded: bytes | None) -> list[Claim]:
    return [] if encoded is None else msgpack.decode(encoded, type=list[Claim])
