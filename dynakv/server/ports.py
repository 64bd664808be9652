"""Helpers that probe local TCP ports and find free ones for demos and tests."""

import random
import socket
from contextlib import ExitStack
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
    ports: list[int] = []
    with ExitStack() as sockets:
        for _ in range(TRIES_MAX):
            if len(ports) == count:
                return ports
            probe = sockets.enter_context(socket.socket())
            # Like a server, treat a port in TIME_WAIT as free.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            port = random.choice(PORTS)  # noqa: S311 - not used for secrets
            try:
                probe.bind((HOST, port))
            except OSError:
                continue
            if port not in ports:
                ports.append(port)
    raise OSError(f"could not find {count} free ports between {PORTS.start} and {PORTS.stop - 1}")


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
