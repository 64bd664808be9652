"""Host name resolution, with at most one lookup per host in progress.

If a name server is down, each lookup takes seconds. A caller that abandoned a lookup and started
another would never get a result, and the abandoned lookups would occupy all of the event loop's
worker threads. Callers therefore share one lookup.
"""

import asyncio
import socket
from ipaddress import ip_address
from typing import Final

from dynakv import limits
from dynakv.transport.connection import start_task

# If a lookup takes longer than this, the caller uses the addresses of the previous lookup.
REFRESH_WAIT_S: Final = limits.transport.CONNECT_TIMEOUT_MS / 1000


class Resolver:
    """Resolves one host name and caches its most recent addresses."""

    def __init__(self, host: str) -> None:
        """Create a resolver for a host name or an IP address. An IP address needs no lookup."""
        self._host = host
        self._addresses: list[str] = []
        self._task: asyncio.Task[None] | None = None
        try:
            ip_address(host)
            self._is_address = True
        except ValueError:
            self._is_address = False

    async def addresses(self) -> list[str]:
        """Return the host's IP addresses, in the order in which they should be tried.

        Raises:
            OSError: The name has never been resolved successfully.
        """
        if self._is_address:
            return [self._host]
        if self._task is None:
            self._task = start_task(self._resolve())
        timeout_s = REFRESH_WAIT_S if self._addresses else None
        await asyncio.wait([self._task], timeout=timeout_s)
        if not self._addresses:
            raise OSError(f"cannot resolve the host name {self._host}")
        return self._addresses

    async def _resolve(self) -> None:
        try:
            results = await asyncio.get_running_loop().getaddrinfo(
                self._host, None, type=socket.SOCK_STREAM
            )
            self._addresses = list(
                dict.fromkeys(str(socket_address[0]) for *_, socket_address in results)
            )
        except OSError:
            pass  # Keep the previous addresses.
        finally:
            self._task = None
