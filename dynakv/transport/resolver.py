"""Where a host is: one look-up at a time, however many want to know.

A dead name server makes each look-up take seconds. Whoever gave one up and began another would
never be told, and all of them would keep the threads of the event loop busy.
"""

import asyncio
import socket
from ipaddress import ip_address
from typing import Final

from dynakv import limits
from dynakv.transport.connection import start_task

REFRESH_WAIT_S: Final = (
    limits.transport.CONNECT_TIMEOUT_MS / 1000
)  # then what was found before is good enough


class Resolver:
    """The addresses of one host."""

    def __init__(self, host: str) -> None:
        """Begin without knowledge; an address needs no look-up."""
        self._host = host
        self._addresses: list[str] = []
        self._task: asyncio.Task[None] | None = None
        try:
            ip_address(host)
            self._is_address = True
        except ValueError:
            self._is_address = False

    async def addresses(self) -> list[str]:
        """Return the host's addresses, in the order in which to try them.

        Raises OSError where there are none.
        """
        if self._is_address:
            return [self._host]
        if self._task is None:
            self._task = start_task(self._resolve())
        patience_s = REFRESH_WAIT_S if self._addresses else None
        await asyncio.wait([self._task], timeout=patience_s)
        if not self._addresses:
            raise OSError(f"no address of {self._host} is known")
        return self._addresses

    async def _resolve(self) -> None:
        try:
            found = await asyncio.get_running_loop().getaddrinfo(
                self._host, None, type=socket.SOCK_STREAM
            )
            self._addresses = list(dict.fromkeys(str(place[0]) for *_, place in found))
        except OSError:
            pass  # what was known stays good
        finally:
            self._task = None
