"""Runs of plain GETs, or of plain SETs, on a connection that has nothing unanswered.

It is what most clients send most of the time, and none of such a run has to wait for another: reads
never do, and the entries of one column apply in order. So a run goes straight into its column, and
the books of `order.py` hear of it only if another command comes before it is answered.
"""

from collections import deque
from typing import TYPE_CHECKING, Final

from dynakv.resp.arguments import KEY_BYTES_MAX
from dynakv.resp.columns import Slot
from dynakv.resp.order import KeyOrder
from dynakv.resp.requests import Request

if TYPE_CHECKING:
    from dynakv.resp.connection import Connection

_GET: Final = (b"GET", b"get")
_SET: Final = (b"SET", b"set")


def start(conn: "Connection", requests: list[Request], slots: deque[Slot]) -> None:
    """Start the run that `requests` begin with, if any; each of it adds one to the empty `slots`.

    A request that has to be refused ends the run: its command has the words for that.
    """
    scope, words = conn.scope, len(requests[0])
    if not 2 <= words <= 3:
        return
    for request in requests:
        if len(request) != words or not 0 < len(request[1]) <= KEY_BYTES_MAX:
            return
        if words == 2 and request[0] in _GET:
            conn.last_command = "GET"
            slots.append(slot := Slot(None, conn))
            (scope.gets or scope.open_gets()).add(request[1], slot)
        elif words == 3 and request[0] in _SET and len(request[2]) <= conn.door.value_bytes_max:
            conn.last_command = "SET"
            column = scope.puts or scope.open_puts()
            slots.append(slot := Slot(None, conn, column))
            column.add(request[1], request[2], slot)
            if column.closed:
                return  # the next column might overtake it
        else:
            return


def book(run: list[Request], slots: deque[Slot], order: KeyOrder) -> None:
    """Tell `order` of the last requests of a run: those that still have their `slots`."""
    for request, slot in zip(run[len(run) - len(slots) :], slots, strict=True):
        if len(request) == 2:
            order.reading(slot, request[1:2])
        else:
            order.writing(slot, request[1:2], slot.column)
