"""`dynakv demo`: a whole cluster on this machine to play with, one process a node.

On a terminal it has a prompt that kills, pauses, cuts and slows nodes (`cli/demo/commands.py` lists
what can be said), and `dynakv demo attach` opens the same prompt elsewhere. Without one it serves
until a signal comes.
"""

import asyncio
import contextlib
import shutil
import signal
import tempfile
import threading
import time
from collections.abc import AsyncIterator, Coroutine, Iterator
from concurrent.futures import CancelledError
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, Final

from msgspec import Struct

from dynakv.cli.common import formats, terminal
from dynakv.cli.common.connection import AdminConnection, Reach, Value, Version
from dynakv.cli.demo import attach, cluster, repl
from dynakv.cli.demo import load as demo_load
from dynakv.cli.demo.cluster import Plan
from dynakv.cli.demo.control import Control, Reply
from dynakv.cli.demo.membership import Growth, forget_who_left
from dynakv.cli.demo.network import Links
from dynakv.cli.demo.process import Child, ChildDiedError
from dynakv.cli.demo.status import replicas_of
from dynakv.cli.demo.status_line import Screen
from dynakv.errors import DynaKVError, RefusedError, UnknownOutcomeError, UsageError

READY_MS: Final = 20_000  # until the sample is written; a loaded machine may be slow to start
RETRY_MS: Final = 25

_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_SAMPLE_KEY: Final = b"demo:hello"
_SAMPLE_VALUE: Final = b"world"


class Options(Struct, frozen=True):
    """What the flags say; None stands for one that was not given."""

    nodes: int | None = None
    persist: Path | None = None
    base_port: int | None = None
    once: bool = False  # show itself and end
    prompt: bool | None = None  # None: where stdin is a terminal
    links: bool | None = None  # None: with a prompt
    load: demo_load.Distribution | None = None
    load_rate: int | None = None  # operations a second; None: demo_load.RATE


def run_demo(options: Options) -> int:
    """Run the demo until a signal or the end of its prompt, or with `once` until it has shown
    itself; return 0.

    Raises UsageError and RefusedError before anything is started, ChildDiedError afterwards.
    """
    if options.load_rate is not None:
        demo_load.refuse_rate(options.load_rate)
        if options.load is None:
            text = "there is no load without --with-load uniform or zipf"
            raise UsageError(f"--load-rate = {options.load_rate}: {text}")
    if options.once and (options.load or options.prompt or options.links):
        raise UsageError("--once ends by itself: it excludes --prompt, --links and --with-load")
    plan = cluster.plan(options.nodes, options.base_port, options.persist)
    cluster.refuse_taken_ports(plan)
    with _directory(plan, options.persist) as directory, repl.restored_terminal():
        return asyncio.run(_run(options, plan, directory))


async def _run(options: Options, plan: Plan, directory: Path) -> int:
    try:
        return await _Demo(options, plan, directory).run()
    finally:
        _ignore_signals()


def _ignore_signals() -> None:
    """Let nobody's impatience leave a part of the directory behind: the nodes are gone by now."""
    loop = asyncio.get_running_loop()
    for number in _SIGNALS:
        loop.remove_signal_handler(number)  # else the loop's end would bring back the default
        signal.signal(number, signal.SIG_IGN)


class _Demo:
    """One run of a demo. Make it in the event loop that runs it."""

    def __init__(self, options: Options, plan: Plan, directory: Path) -> None:
        self._options = options
        self._plan = plan
        self._directory = directory
        prompts = repl.asks_for_prompt() if options.prompt is None else options.prompt
        self._has_prompt = prompts and not options.once
        self._has_links = self._has_prompt if options.links is None else options.links
        self._is_serving = False
        self._stop = asyncio.Event()
        self._failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._children: list[Child] = []

    async def run(self) -> int:
        """Start everything, stay, and stop everything."""
        self._on_signals()
        async with AsyncExitStack() as ending:
            links = None
            if self._has_links:
                places = (*self._plan.nodes, *self._plan.spares)
                peers = {node.node_id: node.peer for node in places}
                links = await ending.enter_async_context(Links(peers))
            growth = Growth(self._plan, self._directory, links, self._children, self._died)
            await ending.enter_async_context(self._running())
            control = Control(self._children, links, growth)
            await self._unless_stopped(self._show(control))
            self._is_serving = True
            if not self._options.once and not self._stop.is_set():
                await ending.enter_async_context(attach.listening(control, self._plan))
                await ending.enter_async_context(self._load())
                await ending.enter_async_context(self._prompt(control))
                await self._unless_stopped(self._stop.wait())
            terminal.print_stderr("stopping")
        return 0

    async def _unless_stopped(self, work: Coroutine[Any, Any, object]) -> None:
        """Wait for some work, for the order to stop or for a child's death, which is raised."""
        task = asyncio.create_task(work)
        stopped = asyncio.create_task(self._stop.wait())
        try:
            ends: list[asyncio.Future[Any]] = [task, stopped, self._failed]
            done, _ = await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            for future in done:
                future.result()
        finally:
            task.cancel()
            stopped.cancel()

    @asynccontextmanager
    async def _running(self) -> AsyncIterator[None]:
        """Start all children; they are gone when the block ends."""
        try:
            for child in list(self._children):
                await child.start()
            yield
        finally:
            await asyncio.gather(*(child.stop() for child in self._children))

    def _died(self, error: ChildDiedError) -> None:
        """A death ends a demo that nobody attends; at a prompt it is only said."""
        if self._has_prompt and self._is_serving:
            terminal.print_stderr(f"\n{error}\n'restart {error.node_id}' brings it back")
        elif not self._failed.done():
            self._failed.set_exception(error)

    def _on_signals(self) -> None:
        loop = asyncio.get_running_loop()

        def on_signal() -> None:
            if self._stop.is_set():  # the second signal does not wait
                for child in self._children:
                    child.send(signal.SIGKILL)
            self._stop.set()

        for number in _SIGNALS:
            if number is not signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:
                loop.add_signal_handler(number, on_signal)  # nohup has SIGHUP ignored

    @asynccontextmanager
    async def _load(self) -> AsyncIterator[None]:
        """Run and show the load that was asked for."""
        options = self._options
        if options.load is None:
            yield
            return
        endpoints = {node.node_id: node.client for node in self._plan.nodes}
        screen = Screen(beside_prompt=self._has_prompt and repl.is_edited())
        with screen:
            rate = options.load_rate or demo_load.RATE
            async with demo_load.Load(endpoints, options.load, rate) as load:
                showing = asyncio.create_task(demo_load.show(load, screen))
                try:
                    yield
                finally:
                    showing.cancel()

    @asynccontextmanager
    async def _prompt(self, control: Control) -> AsyncIterator[None]:
        """Serve the prompt in a thread; its end stops the demo, and the end of the block its work.

        A daemon: a thread that waits for a line cannot be woken, and must not keep the process.
        """
        if not self._has_prompt:
            yield
            return
        loop = asyncio.get_running_loop()
        nodes = [node.node_id for node in self._plan.nodes]
        command: asyncio.Task[Any] | None = None

        async def answer(line: str) -> Reply:
            nonlocal command
            command = asyncio.current_task()
            return Reply("", leaves=True) if self._stop.is_set() else await control.run(line)

        def run(line: str) -> Reply:
            return asyncio.run_coroutine_threadsafe(answer(line), loop).result()

        def ended(error: OSError | None) -> None:
            if error is not None and not self._failed.done():
                self._failed.set_exception(error)
            self._stop.set()

        def serve() -> None:
            error: OSError | None = None
            try:
                repl.serve(run, repl.lines(nodes))
            except CancelledError:  # the demo ends
                pass
            except OSError as unwritable:  # nobody reads the answers any more, or a disk is full
                error = unwritable
            finally:
                with contextlib.suppress(RuntimeError):  # the loop has ended before
                    loop.call_soon_threadsafe(ended, error)

        threading.Thread(target=serve, daemon=True, name="prompt").start()
        try:
            yield
        finally:
            self._stop.set()
            if command is not None:  # else it might start a node that nobody stops
                command.cancel()
                await asyncio.wait([command])

    # --- what it shows -----------------------------------------------------------------------

    async def _show(self, control: Control) -> None:
        """Write a key through one node, read it through another, say how to reach all of them."""
        began = time.monotonic()
        nodes = self._plan.nodes
        first, second = nodes[0], nodes[1 % len(nodes)]
        async with AdminConnection([first.client]) as one, AdminConnection([second.client]) as two:
            await _answered(one, began)  # a new cluster begins to serve first: no part of the put
            asked = time.monotonic()
            version = await _written(one, began)
            waited_ms = (time.monotonic() - asked) * 1000
            found = await _read(two, began)
        views = await control.settled()
        view = views[first.node_id]
        print(f"{len(nodes)} nodes are serving; data and logs in {self._directory}")
        for node in nodes:
            print(f"  {node.node_id}  clients {node.client}  peers {node.peer}  redis {node.redis}")
        print(f"export DYNAKV_ENDPOINTS={self._plan.endpoints()}")
        key, value = _SAMPLE_KEY.decode(), _SAMPLE_VALUE.decode()
        print(f"put {key} {value} through {first.node_id}: OK after {waited_ms:.0f} ms")
        print(f"  stamp {formats.format_stamp(version.time, version.writer)}")
        if view is not None:
            print(f"  replicas {', '.join(replicas_of(view, _SAMPLE_KEY))}")
        same = "the same stamp" if found == version else "a newer stamp"
        print(f"get {key} through {second.node_id}: {value}, {same}", flush=True)
        if self._options.once:
            print(f"\n{(await control.run('ring')).text}", flush=True)
        elif self._has_prompt:
            terminal.print_stderr(
                "'help' lists what can be done to it; 'quit' or Ctrl-C stops the cluster"
            )
        else:
            terminal.print_stderr("Ctrl-C stops the cluster")


@contextlib.contextmanager
def _directory(plan: Plan, persist: Path | None) -> Iterator[Path]:
    """Yield where data and logs go; removed at the end unless it was asked for."""
    if persist is not None:
        cluster.remember(plan, persist)
        forget_who_left(plan, persist)
        yield persist.resolve()
        return
    directory = Path(tempfile.mkdtemp(prefix="dynakv-demo-"))
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


async def _written(connection: AdminConnection, began: float) -> Version:
    """Return the stamp of the sample, written as soon as a quorum is there.

    Repeated while the cluster starts, also after an unknown outcome: every repetition writes the
    same value, and nobody else writes this key.
    """
    while True:
        try:
            return await connection.put(_SAMPLE_KEY, _SAMPLE_VALUE, Reach())
        except (RefusedError, UnknownOutcomeError) as error:
            await _again(error, began)


async def _answered(connection: AdminConnection, began: float) -> Value:
    """Return what is read under the sample's key, as soon as a quorum is there."""
    while True:
        try:
            return await connection.get(_SAMPLE_KEY, Reach())
        except RefusedError as error:
            await _again(error, began)


async def _read(connection: AdminConnection, began: float) -> Version | None:
    found = await _answered(connection, began)
    if found.value != _SAMPLE_VALUE:
        raise RefusedError(f"read {found.value!r} where {_SAMPLE_VALUE!r} was written")
    return found.version


async def _again(error: DynaKVError, began: float) -> None:
    """Wait a moment before the next attempt, or raise the error when that took too long."""
    if (time.monotonic() - began) * 1000 > READY_MS:
        raise RefusedError(f"the cluster did not begin to serve in {READY_MS} ms: {error}")
    await asyncio.sleep(RETRY_MS / 1000)
