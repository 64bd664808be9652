"""A simulated machine, and the event loop that runs a node on it.

This module mirrors `server/driver.py`. An iteration of the loop first runs the timers that are due.
It then handles storage results, frames (batches of messages) from peers and client requests, in
that order. Finally it executes the node's effects, which are the actions that the node has
requested, such as sending a message or writing to disk.

Every request to a peer gets exactly one response or failure, at the latest at its deadline. All
messages of one iteration for one peer travel in one frame. In some simulations an iteration waits a
few milliseconds, so that it handles several inputs together. Otherwise each input gets its own
iteration.
"""

from collections.abc import Callable, Sequence
from enum import IntEnum
from functools import cache
from operator import itemgetter
from random import Random
from typing import Protocol

from dynakv.core.record import Record
from dynakv.core.statemachine.schema import system_keyspaces
from dynakv.core.store.operations import MergeRecords, ReadOperationResult, WriteOperationResult
from dynakv.node.messages.client import ClientRequest
from dynakv.node.messages.effects import STORE, Effect, Halt, LogEvent, SendRequest, SendResponse
from dynakv.node.messages.peer import FailureReason, PeerFailure, PeerRequest, PeerResponse
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.node.node import Node
from dynakv.sim.env.disk import Disk
from dynakv.sim.env.network import Envelope, Network, through_codec
from dynakv.sim.env.params import SimParams
from dynakv.sim.env.pause import MidIterationPause, client_writes_in, count_effects_before_pause
from dynakv.sim.env.store import Store
from dynakv.sim.env.time import MS, EventQueue, MachineClock
from dynakv.sim.env.trace import Trace


class Caller(Protocol):
    """The client side of a request, to which a process sends the response."""

    def handle_response(self, response: object) -> bool:
        """Accept a response for some of a request's keys. Return true once all have one."""

    def handle_disconnect(self) -> None:
        """Handle a crash of the process before the response was complete."""


# Receives a node's name and the records that it sends to replicas.
Watch = Callable[[str, list[Record]], None]
_Action = tuple["InputPriority", Callable[..., None], tuple[object, ...]]


class InputPriority(IntEnum):
    """The order in which an iteration of the event loop handles its inputs, lowest first."""

    STORE = 0
    FRAME = 1
    CLIENT = 2


class Process:
    """A simulated machine that runs one node. `node` is None while the process is down."""

    def __init__(
        self,
        name: str,
        events: EventQueue,
        random: Random,
        trace: Trace,
        params: SimParams,
        disk: Disk,
        clock: MachineClock,
        watch: Watch,
    ) -> None:
        """Create a stopped process. `watch` receives the records that the node replicates."""
        self.name = name
        self.disk = disk
        self.store = Store(events, random, params, disk, self._on_store_results, self.crash)
        self.clock = clock
        self.network: Network | None = None
        self.node: Node | None = None
        self.run_id = 0
        self.off = False  # a spare, removed or destroyed machine, which is not restarted
        self.paused = False
        self.pauses = 0
        self.crash_after: int | None = None  # crash in a later iteration, after this many effects
        self.planned_pause: MidIterationPause | None = None
        # Called with each client write that a pause has delayed.
        self.on_delayed_write: Callable[[ReplicaWriteRequest], None] = lambda _: None
        self.on_crash: Callable[[Process], None] = lambda _: None
        self.on_start: Callable[[Process], None] = lambda _: None
        # Called after the effects of an iteration have been executed.
        self.on_iteration: Callable[[Process], None] = lambda _: None
        self.log_events: dict[str, int] = {}
        self.multi_client_iterations = 0  # iterations that handled more than one client request
        self._events = events
        self._random = random
        self._trace = trace
        self._params = params
        self._watch = watch
        self._begin_run()

    def _begin_run(self) -> None:
        self.store.begin_run()
        self._inbox: list[_Action] = []
        # the rest of an iteration that a pause interrupted
        self._deferred_effects: list[Effect] = []
        self._iteration_scheduled = False
        # call IDs of requests to peers that await a response
        self._pending_requests: dict[int, None] = {}
        self._deadlines: dict[int, list[int]] = {}
        self._callers: dict[int, Caller | tuple[str, int]] = {}
        self._calls = 0
        self._wake_ms: int | None = None

    # --- starting and stopping ---------------------------------------------------------------

    def start(self) -> None:
        """Start a node from the state on the disk."""
        assert self.node is None
        self.run_id += 1
        self._begin_run()
        self._trace.add(f"{self.name} start {self.run_id}")
        random = Random(self._random.getrandbits(64))  # noqa: S311 - must be reproducible
        config = self._params.config(self.name)
        self.node = Node(self.disk.start(), config, random, self.clock.now())
        self.on_start(self)
        self._flush()

    def crash(self, reason: str) -> None:
        """Kill the process. Its memory is lost, and unsynced writes may or may not survive."""
        if self.node is None:
            return
        self._trace.add(f"{self.name} crash {reason}")
        self.node = None
        self.paused = False
        self.crash_after = self.planned_pause = None
        self.disk.crash(survives=self._random.random() < 0.5)
        callers = list(self._callers.values())
        callers += [action[2][1] for action in self._inbox if action[0] is InputPriority.CLIENT]  # type: ignore[misc]
        self._begin_run()
        for caller in callers:
            if not isinstance(caller, tuple):
                caller.handle_disconnect()
        self.on_crash(self)

    def pause(self) -> None:
        """Suspend the process, as SIGSTOP would. Inputs are queued until it resumes."""
        if self.node is not None and not self.paused:
            self._trace.add(f"{self.name} pause")
            self.paused = True
            self.pauses += 1

    def resume(self) -> None:
        """End a pause: execute the actions that it interrupted, then handle the queued inputs."""
        if not self.paused:
            return
        self._trace.add(f"{self.name} resume")
        self.paused = False
        effects, self._deferred_effects = self._deferred_effects, []
        for write in client_writes_in(effects):
            self.on_delayed_write(write)
        self._execute_effects(effects, fatal=False)
        self._process_inbox(self.run_id)

    # --- inputs ------------------------------------------------------------------------------

    def client(self, message: ClientRequest, caller: Caller) -> None:
        """Queue a client request. If the process is down, disconnect the caller instead."""
        if self.node is None:
            caller.handle_disconnect()
        else:
            self._enqueue(InputPriority.CLIENT, self._handle_client_request, message, caller)

    def receive(self, envelope: Envelope) -> bool:
        """Queue a frame (a batch of messages) from a peer. Return false if the process is down."""
        if self.node is None:
            return False
        self._enqueue(InputPriority.FRAME, self._receive, envelope)
        return True

    def fail(self, calls: list[int], reason: FailureReason) -> None:
        """Queue a report from the transport that requests to a peer have failed."""
        if self.node is not None:
            self._enqueue(InputPriority.FRAME, self._handle_failure, calls, reason)

    def _enqueue(
        self, priority: InputPriority, action: Callable[..., None], *arguments: object
    ) -> None:
        """Queue an input for the next iteration of the event loop."""
        self._inbox.append((priority, action, arguments))
        self._schedule_iteration()

    def _schedule_iteration(self) -> None:
        if self.paused or self._iteration_scheduled:
            return
        if not self._params.iteration_ms:
            self._process_inbox(self.run_id)
            return
        self._iteration_scheduled = True
        delay_us = int(self._random.random() * self._params.iteration_ms * MS)
        self._events.after(delay_us, self._process_inbox, self.run_id)

    def _process_inbox(self, run_id: int) -> None:
        """Handle the queued inputs: all in one event loop iteration, or each in its own."""
        if run_id != self.run_id or self.node is None or self.paused:
            return
        self._iteration_scheduled = False
        inbox, self._inbox = self._inbox, []
        if self._params.iteration_ms or not inbox:
            self._run_iteration(inbox)
            return
        pauses = self.pauses
        for i, action in enumerate(inbox):
            if self.pauses != pauses:
                self._inbox = inbox[i:] + self._inbox
                return
            if run_id == self.run_id and self.node is not None:
                self._run_iteration([action])
            # An earlier input crashed the process while this request was queued.
            elif action[0] is InputPriority.CLIENT:
                action[2][1].handle_disconnect()  # type: ignore[attr-defined]

    def _run_iteration(self, actions: list[_Action]) -> None:
        node, now = self._node, self.clock.now()
        node.set_disk_usage(self.store.disk_usage)
        wake_ms = node.wake_at()
        if wake_ms is not None and wake_ms <= now.mono_ms:
            node.tick(now)
        actions.sort(key=itemgetter(0))
        for _, action, arguments in actions:
            action(*arguments)
        self.multi_client_iterations += (
            sum(action[0] is InputPriority.CLIENT for action in actions) > 1
        )
        self._flush()

    def _handle_client_request(self, message: ClientRequest, caller: Caller) -> None:
        self._calls += 1
        self._callers[self._calls] = caller
        self._node.handle_request(self._calls, message, self.clock.now(), None)

    def _receive(self, envelope: Envelope) -> None:
        node, now = self._node, self.clock.now()
        envelope = through_codec(envelope)
        if not node.handle_header(envelope.header, now):
            self._trace.add(f"{self.name} foreign {envelope.sender}")
            return
        for call, response in envelope.responses:
            if call in self._pending_requests:
                del self._pending_requests[call]
                node.handle_response(call, response, now)
        for call, message in envelope.requests:
            self._calls += 1
            self._callers[self._calls] = (envelope.sender, call)
            # The sender has timed out by this deadline.
            until_ms = node.context.runtime.deadline(0)
            node.handle_request(self._calls, message, now, envelope.sender, until_ms)

    def _handle_failure(self, calls: list[int], reason: FailureReason) -> None:
        now = self.clock.now()
        for call in calls:
            if call in self._pending_requests:
                del self._pending_requests[call]
                self._node.handle_response(call, PeerFailure(reason), now)

    def _expire(self, run_id: int, deadline_ms: int) -> None:
        if run_id == self.run_id and self.node is not None:
            self.fail(self._deadlines.pop(deadline_ms), FailureReason.CONNECTION_LOST)

    def _wake(self, run_id: int, wake_ms: int) -> None:
        if run_id == self.run_id and self.node is not None and wake_ms == self._wake_ms:
            self._wake_ms = None
            self._schedule_iteration()

    def _on_store_results(
        self,
        calls: list[int],
        responses: Sequence[WriteOperationResult | ReadOperationResult | PeerFailure],
        sequence: int | None,
    ) -> None:
        """Queue storage results. `sequence` is their commit sequence number, or None if none."""
        if sequence is not None:
            self._trace.add(f"{self.name} commit {sequence} {len(calls)}")
        self._enqueue(InputPriority.STORE, self._handle_store_results, calls, responses, sequence)

    def _handle_store_results(
        self,
        calls: list[int],
        responses: Sequence[WriteOperationResult | ReadOperationResult | PeerFailure],
        sequence: int | None,
    ) -> None:
        node, now = self._node, self.clock.now()
        if sequence is not None:
            self.store.finish_commit()
            node.set_commit_sequence(sequence)
        for call, response in zip(calls, responses, strict=True):
            node.handle_response(call, response, now)

    @property
    def _node(self) -> Node:
        assert self.node is not None
        return self.node

    # --- effects -----------------------------------------------------------------------------

    def _flush(self) -> None:
        """Execute the actions (effects) that the node requests, up to a planned crash or pause."""
        effects = self._node.take_effects()
        fatal = self.crash_after is not None and len(effects) > self.crash_after
        if fatal:
            effects = effects[: self.crash_after]
        count = (
            None
            if fatal or self.planned_pause is None
            else count_effects_before_pause(effects, self.planned_pause)
        )
        if count is not None and self.planned_pause is not None:
            # The checker must see both halves as one iteration.
            self._watch(self.name, self._records(effects))
            effects, self._deferred_effects = effects[:count], effects[count:]
            self._events.after(self.planned_pause.span_us, self.resume)
            self.planned_pause = None
            self.pause()
        self._execute_effects(effects, fatal=fatal)

    def _execute_effects(self, effects: list[Effect], *, fatal: bool) -> None:
        requests: dict[str, list[tuple[int, PeerRequest]]] = {}
        responses: dict[str, list[tuple[int, PeerResponse]]] = {}
        halted = self._route_effects(effects, requests, responses)
        self._send(requests, responses)
        if fatal or halted is not None:
            self.crash(f"during an iteration: {halted}")
        else:
            self.store.commit(self.clock.now().mono_ms)
            self._schedule_wake()
            self.on_iteration(self)

    def _route_effects(
        self,
        effects: list[Effect],
        requests: dict[str, list[tuple[int, PeerRequest]]],
        responses: dict[str, list[tuple[int, PeerResponse]]],
    ) -> str | None:
        """Execute a node's actions (effects), except for sending messages to peers.

        Those messages are added to `requests` and `responses`, by target node.

        Returns:
            The reason if the node halts, otherwise None.
        """
        for effect in effects:
            if isinstance(effect, SendRequest):
                if effect.to == STORE:
                    self.store.submit(effect.call_id, effect.message, effect.deadline_ms)
                else:
                    requests.setdefault(effect.to, []).append((effect.call_id, effect.message))  # type: ignore[arg-type]
                    self._track_request(effect)
            elif isinstance(effect, SendResponse):
                self._route_response(effect, responses)
            elif isinstance(effect, LogEvent):
                self.log_events[effect.event] = self.log_events.get(effect.event, 0) + 1
                self._trace.add(f"{self.name} note {effect.event} {effect.fields}")
            elif isinstance(effect, Halt):
                return effect.reason
        if records := self._records(effects):
            self._watch(self.name, records)
        return None

    def _records(self, effects: list[Effect]) -> list[Record]:
        """Return the records that a node's actions (effects) store or send to replicas.

        The records of the Raft group for cluster metadata are left out. A Raft group assigns its
        own timestamps, so the leaderless checker must not see them.
        """
        meta = self._node.layout.meta
        assert meta is not None, "every simulated cluster has a meta group"
        raft_keyspaces = _raft_keyspace_ids(int(meta.keyspace_id))
        return [
            record
            for effect in effects
            if isinstance(effect, SendRequest)
            and isinstance(effect.message, ReplicaWriteRequest | MergeRecords)
            if effect.message.keyspace not in raft_keyspaces
            for record in effect.message.records
        ]

    def _track_request(self, request: SendRequest) -> None:
        self._pending_requests[request.call_id] = None
        calls = self._deadlines.get(request.deadline_ms)
        if calls is not None:
            calls.append(request.call_id)
            return
        self._deadlines[request.deadline_ms] = [request.call_id]
        delay_us = self.clock.delay_until_us(request.deadline_ms)
        self._events.after(delay_us, self._expire, self.run_id, request.deadline_ms)

    def _route_response(
        self, effect: SendResponse, responses: dict[str, list[tuple[int, PeerResponse]]]
    ) -> None:
        caller = self._callers.get(effect.call_id)
        assert caller is not None, f"{self.name} responded twice to call {effect.call_id}"
        if isinstance(caller, tuple):
            del self._callers[effect.call_id]
            sender, call = caller
            responses.setdefault(sender, []).append((call, effect.response))  # type: ignore[arg-type]
        elif caller.handle_response(effect.response):
            del self._callers[effect.call_id]

    def _send(
        self,
        requests: dict[str, list[tuple[int, PeerRequest]]],
        responses: dict[str, list[tuple[int, PeerResponse]]],
    ) -> None:
        if not requests and not responses:
            return
        header = self._node.header()
        assert self.network is not None
        for peer in requests | responses:
            peer_requests, peer_responses = requests.get(peer, []), responses.get(peer, [])
            self._trace.add(
                f"{self.name} > {peer} {[(c, type(m).__name__) for c, m in peer_requests]}"
                f" {[(c, type(r).__name__) for c, r in peer_responses]}"
            )
            self.network.send(Envelope(self.name, peer, header, peer_requests, peer_responses))

    def _schedule_wake(self) -> None:
        wake_ms = self._node.wake_at()
        if wake_ms is not None and (self._wake_ms is None or wake_ms < self._wake_ms):
            self._wake_ms = wake_ms
            delay_us = self.clock.delay_until_us(wake_ms)
            self._events.after(delay_us, self._wake, self.run_id, wake_ms)


@cache
def _raft_keyspace_ids(keyspace: int) -> frozenset[int]:
    """Return the IDs of a Raft keyspace and of the system keyspaces that belong to it."""
    return frozenset((keyspace, *system_keyspaces(keyspace)))
