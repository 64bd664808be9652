"""A real redis-server process, with which tests compare the Redis API."""

import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import hiredis
import pytest

from dynakv.server.ports import HOST, free_ports
from tests.support.redis import encoded

TIMEOUT_S: Final = 60


@contextmanager
def running_redis_server(folder: Path) -> Iterator[int]:
    """Run redis-server and yield its port. Skip the test if the program is missing."""
    program = shutil.which("redis-server")
    if program is None:
        pytest.skip("redis-server is not installed")
    (port,) = free_ports(1)
    command = [program, "--port", str(port), "--bind", HOST, "--save", ""]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as process:
        try:
            deadline = time.monotonic() + TIMEOUT_S
            while not _is_listening(port):
                assert process.poll() is None
                assert time.monotonic() < deadline
                time.sleep(0.01)
            yield port
        finally:
            process.kill()


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


class SocketClient:
    """A connection to a real server, with the same `call` as `tests.support.redis.Client`."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection((HOST, port), TIMEOUT_S)
        self._reader = hiredis.Reader()

    def call(self, command: str | list[bytes]) -> Any:
        """Send a command and return its reply. An error is returned as an exception."""
        self._socket.sendall(encoded(command))
        while (reply := self._reader.gets()) is False:
            data = self._socket.recv(65536)
            assert data, "the server closed the connection"
            self._reader.feed(data)
        return reply

    def close(self) -> None:
        self._socket.close()
