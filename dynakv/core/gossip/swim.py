"""The SWIM failure detector, with Lifeguard's local health awareness and full state exchanges.

In each probe interval, a node pings one other member. It visits the members in an order that is
reshuffled for every round, so each member is probed once per round (SWIM, section 4.3). If a member
does not respond, the node pings it again, both directly and through a few other members. If all of
these pings fail, the member becomes a suspect, and that rumor is spread to all members, including
the suspect. The suspect can refute it by incrementing its counter. Otherwise it is declared dead
after a timeout. Dead members are still probed, so after a partition ends they learn that they were
declared dead and refute it.

Rumors are piggybacked on pings and acks. While rumors are queued, the node sends a few extra pings
per interval, so that a rumor reaches all members within a second or two. Occasionally it also
exchanges its full state with one random member (push-pull), which updates members that missed a
rumor.

A node that detects a pause of its own process does not blame its peers for it. It ignores the
failures of probes that were in flight, extends all suspicions by the length of the pause, and
degrades its local health, which lengthens its timeouts.

Pings, acks and push-pulls also carry the members' statistics (`stats.py`). Gossip never decides
data placement and never counts towards a quorum. Only `add_member` and `remove_member` change the
member list, so a removed node cannot rejoin through gossip.

The module is pure. The caller supplies the time, the random number generator and a function that
sends requests. `suspicion.py` cites the two papers.
"""

from collections.abc import Callable, Iterable
from random import Random
from typing import Final

from msgspec import Struct

from dynakv import limits
from dynakv.core.gossip.messages import (
    Ack,
    GossipRequest,
    GossipResponse,
    NotAMember,
    Ping,
    PingReq,
    PingReqAck,
    PushPull,
)
from dynakv.core.gossip.rumors import Rumor, RumorQueue
from dynakv.core.gossip.stats import StatsReport, StatsTable
from dynakv.core.gossip.suspicion import (
    COUNTER_MAX,
    Liveness,
    LocalHealth,
    MemberState,
    Suspicion,
    overrides,
)

# Called with the response (None after a timeout) and the current time in milliseconds.
ResponseCallback = Callable[[GossipResponse | None, int], None]
# Sends a request. The arguments are the node ID, request, timeout in milliseconds and callback.
SendGossipRequest = Callable[[str, GossipRequest, int, ResponseCallback], None]


class GossipIntervals(Struct, frozen=True):
    """The intervals and timeouts of the protocol.

    Attributes:
        probe_ms: The time between two probes by this node.
        probe_timeout_ms: The time to wait for an ack before probing indirectly.
        suspicion_min_ms: The suspicion timeout once enough other members have confirmed it.
        suspicion_max_ms: The suspicion timeout without any confirmation.
        gossip_ms: The time between the extra pings that spread queued rumors.
        push_pull_ms: The time between two full state exchanges.
        pause_ms: A wake-up that is late by more than this counts as a pause of this process.
    """

    probe_ms: int = limits.membership.PROBE_INTERVAL_MS
    probe_timeout_ms: int = limits.membership.PROBE_TIMEOUT_MS
    suspicion_min_ms: int = limits.membership.SUSPICION_MS_MIN
    suspicion_max_ms: int = limits.membership.SUSPICION_MS_MAX
    gossip_ms: int = limits.membership.GOSSIP_INTERVAL_MS
    push_pull_ms: int = limits.membership.PUSH_PULL_INTERVAL_MS
    pause_ms: int = limits.membership.LOCAL_PAUSE_MS


INITIAL_STATE: Final = MemberState(Liveness.ALIVE, 0)


class Swim:
    """The SWIM state machine of one node. All times are monotonic milliseconds."""

    def __init__(
        self,
        node_id: str,
        members: Iterable[str],
        cluster_id: int,
        intervals: GossipIntervals,
        random: Random,
        send_request: SendGossipRequest,
        now_ms: int,
        start_sequence: int = 0,
    ) -> None:
        """Start with all other members considered alive. `StatsTable` gets `start_sequence`."""
        self.node_id = node_id
        self.cluster_id = cluster_id
        self.health = LocalHealth()
        self.stats = StatsTable(node_id, start_sequence)
        self._local_state = INITIAL_STATE
        self._intervals = intervals
        self._random = random
        self._send_request = send_request
        self._now_ms = now_ms
        self._members = {m: INITIAL_STATE for m in sorted(members) if m != node_id}
        self._suspects: dict[str, Suspicion] = {}  # exactly the members in state SUSPECT
        self._rumors = RumorQueue()
        self._round: list[str] = []  # members still to probe in this round, in reverse order
        # Counts the pauses of this process. A probe that spans a pause cannot cause a suspicion.
        self._pause_count = 0
        self._next_probe_ms = now_ms + random.randrange(intervals.probe_ms)  # stagger the nodes
        self._next_gossip_ms = now_ms
        self._next_push_pull_ms = now_ms + random.randrange(intervals.probe_ms)
        self._changes: list[tuple[str, Liveness]] = []

    def states(self) -> dict[str, Liveness]:
        """Return the liveness of every other member, by node ID."""
        return {node_id: state.liveness for node_id, state in self._members.items()}

    def take_changes(self) -> list[tuple[str, Liveness]]:
        """Return the liveness changes since the last call, oldest first."""
        changes, self._changes = self._changes, []
        return changes

    def add_member(self, node_id: str) -> None:
        """Add a member, and schedule its probe at a random position in the current round."""
        if node_id != self.node_id and node_id not in self._members:
            self._members[node_id] = INITIAL_STATE
            self._round.insert(self._random.randrange(len(self._round) + 1), node_id)

    def remove_member(self, node_id: str) -> None:
        """Remove a member. Later rumors about it are ignored."""
        self._members.pop(node_id, None)
        self._suspects.pop(node_id, None)
        self._rumors.remove(node_id)
        self.stats.remove(node_id)

    def announce(self, now_ms: int) -> None:
        """Send extra pings for a short time, so that news about this node spreads quickly.

        The rumor that causes them repeats this node's current state, so no receiver passes it on.
        """
        self._advance_time(now_ms)
        self._queue_rumor(Rumor(self.node_id, self._local_state, self.node_id))

    def leave(self) -> None:
        """Announce at the next tick that this node is shutting down."""
        self._local_state = MemberState(Liveness.LEFT, self._local_state.counter)
        self._rumors.add(Rumor(self.node_id, self._local_state, self.node_id))
        self._next_gossip_ms = self._now_ms

    def wake_at(self) -> int:
        """Return the time at which `tick` must be called next. The cost is O(suspects)."""
        gossip_times = [self._next_gossip_ms] if len(self._rumors) else []
        suspicion_deadlines = [suspicion.deadline_ms for suspicion in self._suspects.values()]
        return min(
            [self._next_probe_ms, self._next_push_pull_ms, *gossip_times, *suspicion_deadlines]
        )

    def tick(self, now_ms: int) -> None:
        """Do the work that is due: expire suspicions, probe, spread rumors and push-pull.

        The cost is O(members).
        """
        self._advance_time(now_ms)
        for node_id in [
            n for n, suspicion in self._suspects.items() if now_ms >= suspicion.deadline_ms
        ]:
            state = MemberState(Liveness.DEAD, self._members[node_id].counter)
            self._apply_rumor(Rumor(node_id, state, self.node_id))
        if now_ms >= self._next_probe_ms:
            self._next_probe_ms = now_ms + self.health.scale(self._intervals.probe_ms)
            self._probe_next()
        if len(self._rumors) and now_ms >= self._next_gossip_ms:
            self._next_gossip_ms = now_ms + self._intervals.gossip_ms
            for node_id in self._random_alive_members(limits.membership.GOSSIP_FANOUT):
                self._send_request(
                    node_id,
                    self._make_ping(node_id),
                    self._intervals.probe_ms,
                    self._gossip_callback(node_id),
                )
        if now_ms >= self._next_push_pull_ms:
            interval_ms = self._intervals.push_pull_ms
            self._next_push_pull_ms = (
                now_ms
                + interval_ms
                - self._random.randrange(interval_ms // limits.membership.PUSH_PULL_JITTER_DIVISOR)
            )
            for node_id in self._random_alive_members(1):
                self._send_request(
                    node_id,
                    self._make_push_pull(),
                    self._intervals.probe_ms,
                    self._gossip_callback(node_id),
                )

    def handle_request(
        self,
        sender: str,
        request: GossipRequest,
        now_ms: int,
        respond: Callable[[GossipResponse], None],
    ) -> None:
        """Handle a request from another node. `respond` is called exactly once, possibly later."""
        self._advance_time(now_ms)
        if request.cluster_id != self.cluster_id or sender not in self._members:
            respond(NotAMember(self.cluster_id))
            return
        match request:
            case Ping(_, rumors, reports):
                self._apply_updates(rumors, reports)
                respond(Ack(self.cluster_id, self._take_rumors(sender), self.stats.take(now_ms)))
            case PingReq(_, target, rumors):
                self._apply_updates(rumors)
                self._handle_ping_req(sender, target, respond)
            case PushPull():
                respond(self._make_push_pull())
                self._merge(sender, request)

    def _advance_time(self, now_ms: int) -> None:
        """Update the current time, and detect a pause of this process from a long overdue call.

        After a pause, peers are not blamed for the silence: suspicions are extended, and probes
        that were in flight no longer count as failures.
        """
        gap_ms = now_ms - max(self._now_ms, min(self.wake_at(), now_ms))
        self._now_ms = now_ms
        if gap_ms <= self._intervals.pause_ms:
            return
        self._pause_count += 1
        self.health.degrade(gap_ms // self._intervals.pause_ms)
        for suspicion in self._suspects.values():
            suspicion.extend(gap_ms)
        # Catch up on the changes that were missed during the pause.
        self._next_probe_ms = self._next_push_pull_ms = now_ms

    # --- Probes ---------------------------------------------------------------------------------

    def _probe_next(self) -> None:
        """Ping the next member in the shuffled probe order, skipping members that have left."""
        for _ in range(len(self._round) + len(self._members)):
            if not self._round:
                self._round = list(self._members)
                self._random.shuffle(self._round)
            node_id = self._round.pop()
            if node_id in self._members and self._liveness(node_id) is not Liveness.LEFT:
                self._probe_one(node_id)
                return

    def _probe_one(self, node_id: str) -> None:
        pause_count = self._pause_count
        timeout_ms = self.health.scale(self._intervals.probe_timeout_ms)
        deadline_ms = self._now_ms + self.health.scale(self._intervals.probe_ms)

        def on_response(response: GossipResponse | None, now_ms: int) -> None:
            self._advance_time(now_ms)
            if self._handle_response(node_id, response):
                self.health.improve()
            elif pause_count == self._pause_count and self._liveness(node_id) in (
                Liveness.ALIVE,
                Liveness.SUSPECT,
            ):
                self._probe_indirectly(node_id, max(1, deadline_ms - now_ms))

        self._send_request(node_id, self._make_ping(node_id), timeout_ms, on_response)

    def _probe_indirectly(self, node_id: str, timeout_ms: int) -> None:
        """Ping a member again, directly and through others, and suspect it if all pings fail."""
        helpers = self._random_alive_members(limits.membership.INDIRECT_PROBES, exclude=node_id)
        pause_count = self._pause_count
        pending = len(helpers) + 1
        silent_helpers = int(not helpers)  # having no helper at all counts as one silent helper
        reached = False

        def callback_for(recipient: str) -> ResponseCallback:
            def on_response(response: GossipResponse | None, now_ms: int) -> None:
                nonlocal pending, silent_helpers, reached
                self._advance_time(now_ms)
                pending -= 1
                responded = self._handle_response(recipient, response)
                silent_helpers += not responded and recipient != node_id
                reached |= responded and not (
                    isinstance(response, PingReqAck) and not response.reached
                )
                if not (pending or reached) and pause_count == self._pause_count:
                    # If the helpers do not respond either, the problem is probably at this node.
                    self.health.degrade(silent_helpers)
                    self._suspect(node_id)

            return on_response

        self._send_request(node_id, self._make_ping(node_id), timeout_ms, callback_for(node_id))
        for helper in helpers:
            request = PingReq(self.cluster_id, node_id, self._take_rumors(helper))
            self._send_request(helper, request, timeout_ms, callback_for(helper))

    def _handle_ping_req(
        self, sender: str, target: str, respond: Callable[[GossipResponse], None]
    ) -> None:
        """Ping `target` on behalf of `sender`.

        The timeout is short, so that even a failure is reported before the sender stops waiting.
        """

        def on_response(response: GossipResponse | None, now_ms: int) -> None:
            self._advance_time(now_ms)
            reached = self._handle_response(target, response)
            respond(PingReqAck(self.cluster_id, reached, self._take_rumors(sender)))

        if target == self.node_id or target not in self._members:
            respond(PingReqAck(self.cluster_id, target == self.node_id, self._take_rumors(sender)))
        else:
            self._send_request(
                target, self._make_ping(target), self._intervals.probe_timeout_ms // 2, on_response
            )

    def _handle_response(self, node_id: str, response: GossipResponse | None) -> bool:
        """Merge a response. Return False on a timeout, a rejection or an unknown sender."""
        if (
            response is None
            or response.cluster_id != self.cluster_id
            or node_id not in self._members
        ):
            return False
        match response:
            case NotAMember():
                return False
            case Ack(_, rumors, reports):
                self._apply_updates(rumors, reports)
            case PingReqAck(_, _, rumors):
                self._apply_updates(rumors)
            case PushPull():
                self._merge(node_id, response)
        return True

    def _gossip_callback(self, node_id: str) -> ResponseCallback:
        """Return the callback for a request that only spreads state.

        A timeout is ignored, because without indirect probes it is no evidence of a failure.
        """

        def on_response(response: GossipResponse | None, now_ms: int) -> None:
            self._advance_time(now_ms)
            self._handle_response(node_id, response)

        return on_response

    # --- Member states --------------------------------------------------------------------------

    def _suspect(self, node_id: str) -> None:
        if node_id in self._members:
            state = MemberState(Liveness.SUSPECT, self._members[node_id].counter)
            self._apply_rumor(Rumor(node_id, state, self.node_id))

    def _apply_updates(self, rumors: Iterable[Rumor], reports: Iterable[StatsReport] = ()) -> None:
        self.stats.merge(reports, self._members, self._now_ms)
        for rumor in rumors:
            self._apply_rumor(rumor)

    def _apply_rumor(self, rumor: Rumor) -> None:
        """Apply a rumor and queue it for other members, if it contains new information."""
        node_id, state = rumor.node_id, rumor.state
        if node_id == self.node_id:
            self._handle_rumor_about_self(state)
            return
        known = self._members.get(node_id)
        if known is None:
            return
        if overrides(state, known):
            self._members[node_id] = state
            self._suspects.pop(node_id, None)
            if state.liveness is Liveness.SUSPECT:
                self._suspects[node_id] = self._new_suspicion(rumor)
            if state.liveness is not known.liveness:
                self._changes.append((node_id, state.liveness))
            self._queue_rumor(rumor)
        elif (
            node_id in self._suspects
            and state == known
            and self._suspects[node_id].confirm(rumor.reporter)
        ):
            self._queue_rumor(rumor)

    def _new_suspicion(self, rumor: Rumor) -> Suspicion:
        """Create the timer of a newly suspected member. Other members' reports can shorten it."""
        gone = (Liveness.DEAD, Liveness.LEFT)
        confirmers = sum(state.liveness not in gone for state in self._members.values()) - 1
        timeout_range_ms = (self._intervals.suspicion_min_ms, self._intervals.suspicion_max_ms)
        return Suspicion(rumor.reporter, confirmers, self._now_ms, timeout_range_ms)

    def _handle_rumor_about_self(self, state: MemberState) -> None:
        """Handle gossip about this node itself, and refute any claim that it is not alive.

        The node refutes the claim by announcing a higher counter (SWIM's incarnation number). An
        ALIVE rumor with a higher counter dates from before a restart, so this node adopts that
        counter. A node that is shutting down ignores all such gossip.
        """
        if self._local_state.liveness is Liveness.LEFT:
            return
        if state.liveness is Liveness.ALIVE:
            if overrides(state, self._local_state):
                self._local_state = state
            return
        if overrides(state, self._local_state):
            if state.liveness is Liveness.SUSPECT:
                self.health.degrade(1)
            self._local_state = MemberState(Liveness.ALIVE, min(state.counter + 1, COUNTER_MAX))
        # Spread the refutation even if the rumor is outdated, because its sender has missed it.
        self._queue_rumor(Rumor(self.node_id, self._local_state, self.node_id))

    def _merge(self, sender: str, push_pull: PushPull) -> None:
        """Merge the states of all members, as received from `sender` in a full state exchange.

        The states are second-hand, so they do not count as confirmations of an existing suspicion.
        """
        self.stats.merge(push_pull.reports, self._members, self._now_ms)
        for node_id, state in push_pull.members:
            if overrides(state, self._members.get(node_id, self._local_state)):
                self._apply_rumor(Rumor(node_id, state, sender))

    # --- Outgoing messages ----------------------------------------------------------------------

    def _make_ping(self, node_id: str) -> Ping:
        return Ping(self.cluster_id, self._take_rumors(node_id), self.stats.take(self._now_ms))

    def _make_push_pull(self) -> PushPull:
        members = ((self.node_id, self._local_state), *self._members.items())
        return PushPull(self.cluster_id, members, self.stats.reports(self._now_ms))

    def _take_rumors(self, to: str) -> tuple[Rumor, ...]:
        """Select the rumors to piggyback on a message.

        If the recipient is not considered alive, that rumor goes first so that it can be refuted.
        """
        first: list[Rumor] = []
        state = self._members.get(to)  # the recipient may have been removed since its request
        if state is not None and state.liveness is not Liveness.ALIVE:
            first = [Rumor(to, state, self.node_id)]
        return self._rumors.take(len(self._members) + 1, first)

    def _queue_rumor(self, rumor: Rumor) -> None:
        if not len(self._rumors):
            self._next_gossip_ms = self._now_ms + self._intervals.gossip_ms
        self._rumors.add(rumor)

    def _random_alive_members(self, count: int, exclude: str = "") -> list[str]:
        """Return up to `count` random members that are alive, other than `exclude`."""
        alive = [
            node_id
            for node_id, state in self._members.items()
            if node_id != exclude and state.liveness is Liveness.ALIVE
        ]
        return self._random.sample(alive, min(count, len(alive)))

    def _liveness(self, node_id: str) -> Liveness:
        state = self._members.get(node_id)
        return state.liveness if state else Liveness.LEFT
