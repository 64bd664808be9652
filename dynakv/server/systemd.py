"""Readiness notification for systemd, as described in sd_notify(3).

The service manager sets NOTIFY_SOCKET to the address of a Unix datagram socket. If the variable is
not set, nothing is sent. A failure to send is only logged, because a service manager that is
waiting for the message applies its own timeout. The protocol is too small to justify a library.
"""

import os
import socket
from typing import Final

import structlog

SOCKET_VARIABLE: Final = "NOTIFY_SOCKET"
# Limits how long a service manager that does not read can block the event loop.
SEND_TIMEOUT_S: Final = 1.0

log = structlog.get_logger()


def notify_ready() -> None:
    """Notify the service manager that the node is serving clients."""
    _send(b"READY=1")


def notify_stopping() -> None:
    """Notify the service manager that the process is shutting down."""
    _send(b"STOPPING=1")


def extend_start_timeout(duration_ms: int) -> None:
    """Ask the service manager to wait at least this much longer for the node to become ready."""
    _send(b"EXTEND_TIMEOUT_USEC=%d" % (duration_ms * 1000))


def _send(message: bytes) -> None:
    address = os.environ.get(SOCKET_VARIABLE)
    if not address:
        return
    if address.startswith("@"):  # A name in Linux's abstract socket namespace.
        address = "\0" + address[1:]
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.settimeout(SEND_TIMEOUT_S)
            manager.sendto(message, address)
    except OSError as error:
        log.warning("notify_failed", message=message.decode(), socket=address, reason=str(error))
