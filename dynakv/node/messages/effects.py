"""The actions that a node asks its driver to perform, and the time that the driver passes in.

The node performs no I/O. It returns effects from `Node.take_effects`, and the driver
(`server/driver.py` or the simulator) executes them in order.
"""

from typing import Final

from msgspec import Struct

# Requests to the local disk are addressed like those to a peer. No real node ID is empty.
STORE: Final = ""


class Now(Struct, frozen=True, gc=False):
    """The current time on two clocks. The wall clock may jump, but the monotonic clock may not."""

    wall_ms: int
    mono_ms: int


class SendRequest(Struct, frozen=True, gc=False):
    """The effect that sends a request to a peer or to the local disk.

    The driver passes the response, or a `PeerFailure`, to `Node.handle_response` with the same
    call ID.
    """

    call_id: int
    to: str  # A node ID, or `STORE`.
    message: object  # A `PeerRequest`, or a read or write from `core/store/operations.py`.
    # The monotonic time after which a response is useless. For `STORE`, 0 means no deadline.
    deadline_ms: int
    # The traces that a request to a peer belongs to. Only `observability/tracing` sets this.
    trace_contexts: bytes = b""


class SendResponse(Struct, frozen=True, gc=False):
    """The effect that sends a response to the client or peer whose request had this call ID."""

    call_id: int
    response: object  # A `ClientResponse` or a `PeerResponse`.


class LogEvent(Struct, frozen=True, gc=False):
    """The effect that logs a rare change of state. docs/reference/events.md lists all events."""

    event: str  # The name of the event, in snake_case.
    fields: dict[str, str | int]


class Halt(Struct, frozen=True, gc=False):
    """The effect that ends the process immediately, because it is unsafe to continue."""

    reason: str


Effect = SendRequest | SendResponse | LogEvent | Halt
