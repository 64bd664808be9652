"""Track which peers this node can currently reach.

The result is used to choose which replicas to contact. It never changes how many responses a quorum
needs.

A peer is marked up when it responds to a request, which shows that both directions work. It stays
up while any message arrives from it within the suspect timeout. It is marked down immediately when
its connection breaks.

If this node was paused, which shows as a long gap between two ticks, the gap is not counted as
silence of its peers (Dadgar et al., "Lifeguard", 2018, section III).
"""

from collections.abc import Iterable

from msgspec import Struct

from dynakv import limits
from dynakv.core.gossip.stats import StatsReport
from dynakv.core.gossip.suspicion import Liveness


class MemberView(Struct, frozen=True, gc=False):
    """This node's view of one cluster member, which may be the node itself."""

    up: bool
    client_address: str  # address of its KVStore service; empty until the member has reported it
    clock_offset_ms: int | None  # its clock minus the local clock; None until measured
    gossip: Liveness = Liveness.ALIVE  # its liveness according to gossip
    report: StatsReport | None = None  # its newest statistics; None until gossip has brought any
    last_seen: tuple[int, int] = (0, 0)  # the run ID and the commit that were last seen from it


class Reachability:
    """The up or down state of each peer, and when it was last heard from.

    All times are monotonic milliseconds.
    """

    __slots__ = ("_last_message_ms", "_last_tick_ms", "_suspect_timeout_ms", "_up", "_up_counts")

    def __init__(self, peers: Iterable[str], now_ms: int, suspect_timeout_ms: int) -> None:
        """Create the tracker. Every peer counts as down until it responds to a request."""
        self._last_message_ms = dict.fromkeys(peers, now_ms)
        self._up = dict.fromkeys(self._last_message_ms, False)
        self._up_counts = dict.fromkeys(self._last_message_ms, 0)
        self._suspect_timeout_ms = suspect_timeout_ms
        self._last_tick_ms = now_ms

    def set_peers(self, peers: Iterable[str], now_ms: int) -> None:
        """Replace the set of tracked peers. A new peer is down until it responds."""
        self._last_message_ms = {peer: self._last_message_ms.get(peer, now_ms) for peer in peers}
        self._up = {peer: self._up.get(peer, False) for peer in self._last_message_ms}
        self._up_counts = {peer: self._up_counts.get(peer, 0) for peer in self._last_message_ms}

    def record_message(self, peer: str, now_ms: int) -> None:
        """Record a message from a peer. This keeps the peer up, but does not mark it up.

        An incoming message does not show that this node's messages reach the peer.
        """
        if peer in self._last_message_ms:
            self._last_message_ms[peer] = now_ms

    def record_response(self, peer: str, now_ms: int) -> bool:
        """Record a response from a peer and mark it up. Return True if it was down before."""
        if self._up.get(peer, True):  # already up, or no longer a peer
            self.record_message(peer, now_ms)
            return False
        self._last_message_ms[peer] = now_ms
        self._up[peer] = True
        self._up_counts[peer] += 1
        return True

    def mark_down(self, peer: str) -> bool:
        """Mark a peer down because its connection broke. Return True if it was up before."""
        was_up = self.is_up(peer)
        if was_up:
            self._up[peer] = False
        return was_up

    def tick(self, now_ms: int) -> list[str]:
        """Mark down and return the peers that have been silent for longer than the timeout."""
        gap_ms = now_ms - self._last_tick_ms
        self._last_tick_ms = now_ms
        if gap_ms > limits.membership.LOCAL_PAUSE_MS:
            for peer in self._last_message_ms:
                self._last_message_ms[peer] += gap_ms
        silent = [
            peer
            for peer, up in self._up.items()
            if up and now_ms - self._last_message_ms[peer] > self._suspect_timeout_ms
        ]
        for peer in silent:
            self._up[peer] = False
        return silent

    def is_up(self, peer: str) -> bool:
        """Return True if the peer is up. An unknown peer is down."""
        return self._up.get(peer, False)

    def silent_ms(self, peer: str, now_ms: int) -> int:
        """Return the time since the peer's last message, or since this node began to track it."""
        return max(0, now_ms - self._last_message_ms[peer])

    def up_count(self, peer: str) -> int:
        """Return how many times the peer has gone from down to up, including the first time."""
        return self._up_counts[peer]

    def states(self) -> dict[str, bool]:
        """Return a mapping from each peer to True if it is up."""
        return dict(self._up)
