"""A module-level `Client` in the workers of the real gunicorn and Celery."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec
from pathlib import Path

import httpx
import pytest

from tests.support.fake_servers import World
from tests.support.scripts import run_script

pytestmark = pytest.mark.nightly

APPLICATION = """
import os
from dynakv import Client

client = Client(timeout=30)
client.put("imported", "yes")  # With preloading, the parent is connected when it forks.

def work(key):
    stamp = client.put(key, key).stamp
    assert client.get(key) == key.encode()
    return f"{os.getpid()} {stamp.writer}"

def wsgi(environ, start_response):
    body = work(environ["PATH_INFO"]).encode()
    start_response("200 OK", [])
    return [body]
"""
TASKS = """
import os
from celery import Celery
import application

folder = os.path.dirname(__file__)
app = Celery(broker="filesystem://", backend=f"file://{folder}/results")
app.conf.broker_transport_options = {
    "data_folder_in": f"{folder}/queue",
    "data_folder_out": f"{folder}/queue",
    "control_folder": f"{folder}/control",
    "polling_interval": 0.05,
}
app.conf.worker_prefetch_multiplier = 0
work = app.task(name="work")(application.work)
"""


def require(*modules: str) -> None:
    for module in modules:
        if not find_spec(module):
            pytest.skip(f"{module} is not installed; it is in the extra `apps`")


@contextlib.contextmanager
def serve(folder: Path, world: World, *command: str, fds: tuple[int, ...] = ()) -> Iterator[None]:
    """Run a Python module in a folder that has the application, and kill it with its workers."""
    (folder / "application.py").write_text(APPLICATION)
    variables = {**os.environ, "DYNAKV_ENDPOINTS": ",".join(world.endpoints), "HOME": str(folder)}
    with subprocess.Popen(
        [sys.executable, "-m", *command], cwd=folder, env=variables, pass_fds=fds, process_group=0
    ) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def count_workers(results: list[str]) -> int:
    """Assert that each process wrote with its own writer ID, and return the number of processes."""
    pids, writers = zip(*(result.split() for result in results), strict=True)
    assert len(set(pids)) == len(set(writers)) == len(set(results))
    return len(set(pids))


@pytest.mark.parametrize("preload", [[], ["--preload"]], ids=["lazy", "preload"])
@pytest.mark.parametrize("worker", ["sync", "gthread", "gevent"])
def test_gunicorn(world: World, tmp_path: Path, worker: str, preload: list[str]) -> None:
    require("gunicorn", "gevent")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, fd = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
        flags = ["--workers=2", f"--worker-class={worker}", f"--bind=fd://{fd}", *preload]

        def request(i: int) -> str:
            return httpx.get(f"{url}/{i}", timeout=60, trust_env=False).raise_for_status().text

        with (
            serve(tmp_path, world, "gunicorn", *flags, "application:wsgi", fds=(fd,)),
            ThreadPoolExecutor(4) as pool,
        ):
            assert count_workers(list(pool.map(request, range(20)))) >= 1


@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_celery(world: World, tmp_path: Path, pool: str) -> None:
    require("celery", "gevent")
    (tmp_path / "tasks.py").write_text(TASKS)
    for name in ("queue", "results"):
        (tmp_path / name).mkdir()
    flags = [f"--pool={pool}", "--concurrency=2", "--max-tasks-per-child=2", "--without-mingle"]
    script = """
from tasks import work
for result in [work.delay(f"k{i}") for i in range(8)]:
    print(result.get(timeout=80, interval=0.05))
"""
    with serve(tmp_path, world, "celery", "--app=tasks", "worker", *flags):
        endpoints = ",".join(world.endpoints)
        results = run_script(script, PYTHONPATH=str(tmp_path), DYNAKV_ENDPOINTS=endpoints)
    assert count_workers(results) >= (4 if pool == "prefork" else 1)
