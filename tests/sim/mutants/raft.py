"""Mutants of the node's Raft layer, each given as a list of patches.

The mutants of the Raft algorithm itself are in `tests/core/raft/mutants.py`.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager
from copy import copy
from functools import partial
from itertools import count
from typing import Any

from msgspec import structs

from dynakv.core.raft import leader
from dynakv.core.raft.messages import ConfState, MemberId, MessageType
from dynakv.core.record import Record
from dynakv.core.statemachine import write_batch
from dynakv.core.statemachine.schema import session_to_row, state_to_row
from dynakv.core.statemachine.sessions import ClientSession, encode_session
from dynakv.core.store.metadata import RAFT_PEER
from dynakv.node.membership import rollback_detection
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.raft import RaftResult, SnapshotChunkResponse
from dynakv.node.multiraft import group as multiraft_group
from dynakv.node.multiraft import reads, router, snapshot, startup, transport
from dynakv.node.multiraft.snapshot import create_snapshot
from tests.sim.mutants.patching import Patch, patched


def _state_row(**fields: Any) -> list[Patch]:
    original = state_to_row
    return [(write_batch, "state_to_row", lambda state: original(structs.replace(state, **fields)))]


def _session_row(client: int, session: bytes) -> Record:
    del session
    return raft_write_session_row(client, encode_session(ClientSession(0, 0, ())))


raft_write_session_row = session_to_row


def _without_sessions(
    self: snapshot.OutgoingSnapshot, page: Any, of: Callable[..., SnapshotChunkResponse | None]
) -> SnapshotChunkResponse | None:
    made = of(self, page)
    return None if made is None else structs.replace(made, sessions=[])


_SKIP_READ_QUORUM: list[Patch] = [(leader, "_is_only_voter", lambda member: True)]
_ATTEMPTS = count(1)


def _new_ids(original: Callable[..., Any], self: router.ProposeRequest) -> Any:
    message = original(self)
    number = next(_ATTEMPTS)
    moved = [structs.replace(c, client=c.client ^ number) for c in message.commands]
    return structs.replace(message, commands=moved)


def _known_once(
    self: transport.PeerIncarnations, known: tuple[Any, ...], of: Callable[..., None]
) -> None:
    keyspace, node, _, callback = known
    if f"{RAFT_PEER}/{keyspace:016x}/{node}" in self._bound:
        callback()
    else:
        of(self, *known)


def _new_replica_bootstraps_group() -> list[Patch]:
    """A node without Raft state acts as an initial member, even of a group that it joined later."""
    original = startup.GroupLoader._on_states_read

    def states(self: startup.GroupLoader, placement: Any, groups: Any, response: Any) -> None:
        shown = copy(placement)
        shown.keyspace = structs.replace(placement.keyspace, initial_members=())
        original(self, shown, groups, response)

    return [(startup.GroupLoader, "_on_states_read", states)]


def _mutants() -> dict[str, list[Patch]]:
    outgoing = snapshot.OutgoingSnapshot
    return {
        "responds_before_durable": [
            (multiraft_group, "SEND_BEFORE_SYNC_TYPES", frozenset(MessageType))
        ],
        "vote_not_persisted": _state_row(vote=MemberId(0)),
        "term_not_persisted": _state_row(term=1),
        "session_results_not_stored": [(write_batch, "session_to_row", _session_row)],
        "inconsistent_snapshot": [
            (snapshot.ConsistentScan, "save_old_rows", lambda self, before: 0)
        ],
        "snapshot_without_sessions": [
            (
                outgoing,
                "build_chunk",
                lambda self, page, of=outgoing.build_chunk: _without_sessions(self, page, of),
            )
        ],
        "snapshot_without_members": [
            (
                multiraft_group,
                "create_snapshot",
                lambda state, term, of=create_snapshot: structs.replace(
                    of(state, term), membership=ConfState()
                ),
            )
        ],
        "retry_under_another_id": [
            (
                router.ProposeRequest,
                "build_message",
                lambda self, of=router.ProposeRequest.build_message: _new_ids(of, self),
            )
        ],
        "lost_connection_treated_as_refusal": [
            (router, "NOT_EXECUTED_REASONS", frozenset(FailureReason))
        ],
        "lost_leadership_treated_as_refusal": [
            (router, "NOT_EXECUTED_RESULTS", frozenset(RaftResult)),
        ],
        # A node that lost its data directory keeps voting under its old member ID.
        "wiped_member_votes": [
            (
                rollback_detection.RollbackDetector,
                "check_last_seen",
                lambda *_: True,
            ),  # heartbeats do not reveal the loss either
            (transport.PeerIncarnations, "is_stale", lambda self, *known: False),
            (
                transport.PeerIncarnations,
                "run_if_bound",
                lambda self, *known, of=transport.PeerIncarnations.run_if_bound: _known_once(
                    self, known, of
                ),
            ),
        ],
        # A leader serves reads without confirming that it is still the leader.
        "read_without_quorum": _SKIP_READ_QUORUM,
        # In addition, the leader does not step down when it loses its quorum.
        "leads_without_quorum": [*_SKIP_READ_QUORUM, (leader, "check_quorum", lambda member: True)],
        "new_replica_bootstraps_group": _new_replica_bootstraps_group(),
        "stale_read_ignores_max_age": [
            (reads.RaftReads, "is_fresh_enough", lambda self, group, max_age_ms: True)
        ],
    }


MUTANTS: dict[str, Callable[[], AbstractContextManager[None]]] = {
    name: partial(patched, *patches) for name, patches in _mutants().items()
}
