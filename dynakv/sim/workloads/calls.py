"""One call of one client: what it asked, what the door still owes it, what reached it."""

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

KeyedRequest = PutRequest | GetRequest | ExpireRequest  # a list has no keys and one entry


class RequestState:
    """A message, and what the client and the checker keep of it."""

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
        "retried",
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
        """Hold what is parallel to the message's keys; `then` runs when the call is over."""
        self.kind = kind
        self.message = message
        self.writes = writes
        self.reads = reads
        self.strong = strong
        self.callback = callback
        self.attempt = 1
        self.retried = False  # after an unknown outcome, with the same stamps
        self.succeeded = 0  # entries
        self.found: dict[int, Record | None] = {}
        self.keys = [] if isinstance(message, ListRequest) else message.keys
        self.entries = len(self.keys) or 1
        self.applied: dict[int, bool] = {}


class CallOwner(Protocol):
    """The part of `LeaderlessWorkload` that a call uses."""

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
        """Check one part of a response that has reached its client."""

    def record_failure(
        self, request: RequestState, entries: Sequence[int], *, refused: bool
    ) -> None:
        """Record that writes were refused, or that their outcome is unknown."""


class Call:
    """The path of one message to one process and of the parts of its answer back."""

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
        """Prepare; `arrive` hands the message over."""
        self.workload = workload
        self.request = request
        self.process = process
        self._unanswered = dict.fromkeys(range(request.entries))  # by the process
        self._unreceived = dict(self._unanswered)  # as the client sees it
        self._arrived = False
        self._run_id = 0
        self._pauses = 0

    @property
    def ok(self) -> bool:
        """Whether every entry succeeded."""
        return self.request.succeeded == self.request.entries

    def arrive(self) -> None:
        """Stand at the door of the process."""
        process = self.process
        self._arrived = True
        self._run_id = process.run_id
        self._pauses = -1 if process.paused else process.pauses
        process.client(self.request.message, self)

    def handle_response(self, response: object) -> bool:
        """Take a part of the answer at the door; the client may hear of it."""
        assert isinstance(
            response, PutResponse | GetResponse | ExpireResponse | ListResponse | ErrorResponse
        )
        for entry in response.entries:
            if entry not in self._unanswered:
                raise Violation(
                    "responses",
                    f"{self.process.name} answers entry {entry} of {self.request.message} twice",
                )
            del self._unanswered[entry]
        workload = self.workload
        workload.trace.add(
            f"{self.process.name} answers {type(response).__name__} {response.entries}"
        )
        lost = workload.random.random() < workload.params.response_loss_share
        if workload.healed or not lost:
            workload.events.after(workload.client_delay_us(), self._receive, response)
        else:
            workload.count("responses lost")
        return not self._unanswered

    def handle_disconnect(self) -> None:
        """The process died."""
        if self._unreceived:
            self.workload.events.after(self.workload.client_delay_us(), self.give_up)

    def give_up(self) -> None:
        """End the call as a client does that waited long enough."""
        process = self.process
        served = self._arrived and self._run_id == process.run_id and process.node is not None
        if self._unanswered and served and not process.paused and self._pauses == process.pauses:
            raise Violation(
                "responses",
                f"{process.name} never answered entries {list(self._unanswered)} of {self.request.message}",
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
