"""Helpers that probe local TCP ports and find free ones for demos and tests."""

import random
import socket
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


def free_ports(count: int) -> list[int]:
    """Return `count` distinct ports of 127.0.0.1 that are free at the moment.

    Raises:
        OSError: Not enough free ports were found.
    """
    with reserved_ports(count) as ports:
        return ports


@contextmanager
def reserved_ports(count: int) -> Iterator[list[int]]:
    """Yield `count` free TCP ports of 127.0.0.1 that this module assigns to no other process.

    A port is reserved by binding the UDP port with the same number until the block ends. A server
    can still listen on it, and tests that run in parallel cannot take it while that server is down.

    Raises:
        OSError: Not enough free ports were found.
    """
    ports: list[int] = []
    with ExitStack() as reservations:
        for _ in range(TRIES_MAX):
            if len(ports) == count:
                break
            port = random.choice(PORTS)  # noqa: S311 - not used for secrets
            with suppress(OSError), ExitStack() as attempt:
                attempt.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind((HOST, port))
                if probe_port(HOST, port) is None:
                    reservations.enter_context(attempt.pop_all())
                    ports.append(port)
        if len(ports) < count:
            limits = f"between {PORTS.start} and {PORTS.stop - 1}"
            raise OSError(f"could not find {count} free ports {limits}")
        yield ports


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
