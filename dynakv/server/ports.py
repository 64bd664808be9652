"""Helpers that probe local TCP ports and find free ones for demos and tests.

A TCP port is reserved by binding the UDP port with the same number. A server can still listen on
it, but this module gives it to no other test or demo, even while that server is down.
"""

import os
import random
import socket
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

HOST: Final = "127.0.0.1"

# These ports are below the ephemeral range (from 32768 on Linux, from 49152 elsewhere). A port
# obtained by binding port 0 is ephemeral, so the kernel could assign it to an outgoing connection
# before the node binds it or while the node is down. That connection could even be a peer's attempt
# to reach this very port.
PORTS: Final = range(18_000, 32_000)
TRIES_MAX: Final = 1_000  # Far more than needed on a machine that has free ports.
HELD_PORTS_MAX: Final = 80  # This exceeds the ports of the largest demo.

_held_descriptors: Final[deque[int]] = deque()


def free_ports(count: int) -> list[int]:
    """Return `count` distinct free TCP ports of 127.0.0.1, and reserve them as `hold_port` does.

    Raises:
        OSError: Not enough free ports were found.
    """
    sockets = _reserve_random_ports(count)
    ports = [reservation.getsockname()[1] for reservation in sockets]
    for reservation in sockets:
        _hold(reservation)
    return ports


def hold_port(port: int) -> bool:
    """Reserve a TCP port of 127.0.0.1, and return False if it is in use or already reserved.

    The reservation lasts until this process exits or has held `HELD_PORTS_MAX` newer ports.
    """
    reservation = _reserve(port)
    if reservation is not None:
        _hold(reservation)
    return reservation is not None


@contextmanager
def reserved_ports(count: int) -> Iterator[list[int]]:
    """Yield `count` free TCP ports of 127.0.0.1, which stay reserved until the block ends.

    Raises:
        OSError: Not enough free ports were found.
    """
    with ExitStack() as stack:
        sockets = [stack.enter_context(one) for one in _reserve_random_ports(count)]
        yield [reservation.getsockname()[1] for reservation in sockets]


def _reserve_random_ports(count: int) -> list[socket.socket]:
    sockets: list[socket.socket] = []
    for _ in range(TRIES_MAX):
        if len(sockets) == count:
            return sockets
        if reservation := _reserve(random.choice(PORTS)):  # noqa: S311 - not used for secrets
            sockets.append(reservation)
    for reservation in sockets:
        reservation.close()
    raise OSError(f"could not find {count} free ports between {PORTS.start} and {PORTS.stop - 1}")


def _reserve(port: int) -> socket.socket | None:
    """Return the UDP socket that reserves a port, or None if the port is not available."""
    with suppress(OSError), ExitStack() as attempt:
        reservation = attempt.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        reservation.bind((HOST, port))
        if probe_port(HOST, port) is None:
            attempt.pop_all()
            return reservation
    return None


def _hold(reservation: socket.socket) -> None:
    _held_descriptors.append(reservation.detach())
    if len(_held_descriptors) > HELD_PORTS_MAX:
        os.close(_held_descriptors.popleft())


def probe_port(host: str, port: int) -> OSError | None:
    """Try to bind the port. Return None if that works for any address of `host`, else the error."""
    last_error: OSError | None = None
    try:
        for family, kind, protocol, _, address in socket.getaddrinfo(
            host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        ):
            with socket.socket(family, kind, protocol) as probe:
                # With this option a port in TIME_WAIT is free, but one with a listener is not.
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    probe.bind(address)
                except OSError as error:
                    last_error = error
                else:
                    return None
    # The host name is unknown, or this machine does not support the address family.
    except OSError as error:
        return error
    return last_error
