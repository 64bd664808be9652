"""One client request to a leaderless keyspace, from sending it to receiving the response.

A request has one entry for each of its keys, and an entry is identified by its index. A response
can arrive in several parts, each for some of the entries. This module checks the invariant named
"responses": a running node responds to every entry exactly once.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Protocol

from dynakv.core.record import Record
from dynakv.node.messages.client import (
    ErrorResponse,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    GetResponse,
    ListRequest,
    ListResponse,
    PutRequest,
    PutResponse,
)
from dynakv.sim.checkers.history import Read, Violation, Write
from dynakv.sim.env.params import SimParams
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import EventQueue
from dynakv.sim.env.trace import Trace

# a list request has no keys, and counts as one entry
KeyedRequest = PutRequest | GetRequest | ExpireRequest


class RequestState:
    """A client request, its reads and writes for the checker, and the results so far."""

    __slots__ = (
        "applied",
        "attempt",
        "callback",
        "entries",
        "found",
        "keys",
        "kind",
        "message",
        "reads",
        "retryable",
        "strong",
        "succeeded",
        "writes",
    )

    def __init__(
        self,
        kind: str,
        message: KeyedRequest | ListRequest,
        *,
        writes: Sequence[Write] = (),
        reads: Sequence[Read] = (),
        strong: bool,
        callback: "Callable[[Call], None] | None",
    ) -> None:
        """Track the request `message`. `callback` runs when the request has ended.

        `writes` and `reads` are the checker's view of the request, in the order of its keys.
        """
        self.kind = kind
        self.message = message
        self.writes = writes
        self.reads = reads
        self.strong = strong
        self.callback = callback
        self.attempt = 1
        self.retryable = False  # has client stamps, so it is retried after an unknown outcome
        self.succeeded = 0  # number of entries
        self.found: dict[int, Record | None] = {}
        self.keys = [] if isinstance(message, ListRequest) else message.keys
        self.entries = len(self.keys) or 1
        self.applied: dict[int, bool] = {}


class CallOwner(Protocol):
    """The methods and attributes of `LeaderlessWorkload` that a request in flight uses."""

    events: EventQueue
    random: Random
    trace: Trace
    params: SimParams
    healed: bool

    def client_delay_us(self) -> int:
        """Draw the network delay between a client and a node."""

    def count(self, name: str, by: int = 1) -> None:
        """Add to a counter in the summary of the simulation."""

    def record_response(self, request: RequestState, response: object) -> None:
        """Check a response, for some or all keys of a request, that has reached the client."""

    def record_failure(
        self, request: RequestState, entries: Sequence[int], *, refused: bool
    ) -> None:
        """Record that writes were refused, or that their outcome is unknown."""


class Call:
    """Carries one client request to a node, and its responses back to the client."""

    __slots__ = (
        "_arrived",
        "_pauses",
        "_run_id",
        "_unanswered",
        "_unreceived",
        "process",
        "request",
        "workload",
    )

    def __init__(self, workload: CallOwner, request: RequestState, process: Process) -> None:
        """Prepare the call. `arrive` delivers the request."""
        self.workload = workload
        self.request = request
        self.process = process
        # entries that the node has not responded to
        self._unanswered = dict.fromkeys(range(request.entries))
        self._unreceived = dict(self._unanswered)  # entries for which the client has no response
        self._arrived = False
        self._run_id = 0
        self._pauses = 0

    @property
    def ok(self) -> bool:
        """True if the request succeeded for all of its keys."""
        return self.request.succeeded == self.request.entries

    def arrive(self) -> None:
        """Deliver the request to the process."""
        process = self.process
        self._arrived = True
        self._run_id = process.run_id
        self._pauses = -1 if process.paused else process.pauses
        process.client(self.request.message, self)

    def handle_response(self, response: object) -> bool:
        """Pass a response for some of the request's keys to the client, or lose it at random.

        Return true once the node has responded for all keys.
        """
        assert isinstance(
            response, PutResponse | GetResponse | ExpireResponse | ListResponse | ErrorResponse
        )
        for entry in response.entries:
            if entry not in self._unanswered:
                raise Violation(
                    "responses",
                    f"{self.process.name} responded twice for the key at index {entry} of "
                    f"{self.request.message}",
                )
            del self._unanswered[entry]
        workload = self.workload
        workload.trace.add(
            f"{self.process.name} responds {type(response).__name__} {response.entries}"
        )
        lost = workload.random.random() < workload.params.response_loss_share
        if workload.healed or not lost:
            workload.events.after(workload.client_delay_us(), self._receive, response)
        else:
            workload.count("responses lost")
        return not self._unanswered

    def handle_disconnect(self) -> None:
        """Let the client notice, after a network delay, that the process has crashed."""
        if self._unreceived:
            self.workload.events.after(self.workload.client_delay_us(), self.give_up)

    def give_up(self) -> None:
        """Time out the call. The outcome is unknown for all keys that have no response.

        Raises:
            Violation: The node ran without interruption but did not respond for every key.
        """
        process = self.process
        served = self._arrived and self._run_id == process.run_id and process.node is not None
        if self._unanswered and served and not process.paused and self._pauses == process.pauses:
            raise Violation(
                "responses",
                f"{process.name} never responded for the keys at indexes {list(self._unanswered)}"
                f" of {self.request.message}",
            )
        if self._unreceived:
            entries = list(self._unreceived)
            self._unreceived.clear()
            self.workload.count("failed no response", len(entries))
            if self.request.writes:
                self.workload.record_failure(self.request, entries, refused=False)
            self._finish()

    def _receive(
        self, response: PutResponse | GetResponse | ExpireResponse | ListResponse | ErrorResponse
    ) -> None:
        if not self._unreceived:
            return  # the client has given up
        for entry in response.entries:
            del self._unreceived[entry]
        self.workload.record_response(self.request, response)
        if not self._unreceived:
            self._finish()

    def _finish(self) -> None:
        if self.request.callback is not None:
            self.request.callback(self)
