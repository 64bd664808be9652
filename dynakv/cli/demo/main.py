"""The entry point of `dynakv demo`, which starts the nodes, stores a sample key and waits.

On a terminal the demo opens a prompt, whose commands are listed in `cli/demo/commands.py`.
`dynakv demo attach` opens the same prompt from another terminal. Without a prompt, the demo runs
until it receives a signal.
"""

import asyncio
import contextlib
import shlex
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

from dynakv import AsyncClient, Entry, Stamp
from dynakv.cli.common import terminal
from dynakv.cli.demo import attach, cluster, repl
from dynakv.cli.demo import load as demo_load
from dynakv.cli.demo.cluster import DemoPlan
from dynakv.cli.demo.control import DemoController, Reply
from dynakv.cli.demo.membership import DemoMembership, discard_departed_nodes
from dynakv.cli.demo.process import NodeExitedError, SupervisedNode
from dynakv.cli.demo.security import DemoSecrets, prepare_credentials
from dynakv.cli.demo.status import replicas_of
from dynakv.cli.demo.status_line import StatusLine
from dynakv.errors import DynaKVError, RefusedError, UnknownOutcomeError, UsageError
from dynakv.reports.text import format_stamp
from dynakv.testing.cluster import Cluster

# Time allowed until the sample key is stored; generous for busy machines.
READY_TIMEOUT_MS: Final = 60_000
RETRY_MS: Final = 25

_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_SAMPLE_KEY: Final = b"demo:hello"
_SAMPLE_VALUE: Final = b"world"


class DemoOptions(Struct, frozen=True):
    """The flags of `dynakv demo`. None means that a flag was not given."""

    nodes: int | None = None
    persist: Path | None = None
    base_port: int | None = None
    once: bool = False  # Store the sample key, show the ring and exit.
    prompt: bool | None = None  # By default, there is a prompt if stdin is a terminal.
    links: bool | None = None  # By default, proxies are used if there is a prompt.
    load: demo_load.Distribution | None = None
    load_rate: int | None = None  # Operations per second.
    in_memory: bool = False  # Run the nodes with the `memory` storage engine.
    secure: bool = False
    mode: str | None = None  # The mode of the keyspace `default`.


def run_demo(options: DemoOptions) -> int:
    """Run the demo until it gets a signal, its prompt ends, or `once` is done. Return 0.

    Raises:
        UsageError: The options are invalid.
        RefusedError: A port is in use, or the cluster did not become ready.
        NodeExitedError: A node exited unexpectedly while there was no prompt to report it on.
    """
    if options.load_rate is not None:
        demo_load.check_rate(options.load_rate)
        if options.load is None:
            text = "requires --with-load uniform or --with-load zipf"
            raise UsageError(f"--load-rate = {options.load_rate}: {text}")
    if options.once and (options.load or options.prompt or options.links):
        raise UsageError("--once cannot be used with --prompt, --links or --with-load")
    if options.in_memory and options.persist is not None:
        raise UsageError("--in-memory cannot be used with --persist, because it keeps no data")
    plan = cluster.make_plan(
        options.nodes, options.base_port, options.persist, secure=options.secure, mode=options.mode
    )
    cluster.check_ports(plan)
    with _directory(plan, options.persist) as directory, repl.restored_terminal():
        return asyncio.run(_run(options, plan, directory))


async def _run(options: DemoOptions, plan: DemoPlan, directory: Path) -> int:
    try:
        return await _Demo(options, plan, directory).run()
    finally:
        _ignore_signals()


def _ignore_signals() -> None:
    """Ignore further signals once the nodes have exited, so that the cleanup is not interrupted."""
    loop = asyncio.get_running_loop()
    for number in _SIGNALS:
        # Otherwise, closing the loop would restore the default handler.
        loop.remove_signal_handler(number)
        signal.signal(number, signal.SIG_IGN)


class _Demo:
    """One run of a demo. Create it inside the event loop that runs it."""

    def __init__(self, options: DemoOptions, plan: DemoPlan, directory: Path) -> None:
        self._options = options
        self._plan = plan
        self._directory = directory
        prompts = repl.stdin_is_terminal() if options.prompt is None else options.prompt
        self._has_prompt = prompts and not options.once
        self._has_links = self._has_prompt if options.links is None else options.links
        self._is_serving = False
        self._stop = asyncio.Event()
        self._failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._children: list[SupervisedNode] = []

    async def run(self) -> int:
        """Run the nodes, proxies, background load and prompt until a stop is requested."""
        self._install_signal_handlers()
        async with AsyncExitStack() as cleanup:
            nodes = cleanup.enter_context(contextlib.closing(self._make_cluster()))
            nodes.start_proxies()
            membership = DemoMembership(
                self._plan,
                nodes,
                self._children,
                self._on_node_exit,
                in_memory=self._options.in_memory,
            )
            await cleanup.enter_async_context(self._run_nodes())
            control = DemoController(self._children, nodes.network, membership)
            await self._run_until_stopped(self._print_introduction(control))
            self._is_serving = True
            if not self._options.once and not self._stop.is_set():
                await cleanup.enter_async_context(attach.listening(control, self._plan))
                await cleanup.enter_async_context(self._run_load())
                await cleanup.enter_async_context(self._run_prompt(control))
                await self._run_until_stopped(self._stop.wait())
            terminal.print_stderr("Stopping the cluster.")
        return 0

    def _make_cluster(self) -> Cluster:
        plan = self._plan
        return Cluster(
            plan.nodes,
            mode=plan.mode,
            directory=self._directory,
            proxies=self._has_links,
            spares=plan.spares,
        )

    async def _run_until_stopped(self, work: Coroutine[Any, Any, object]) -> None:
        """Wait until `work` finishes or a stop is requested. Raise the error if the demo fails."""
        task = asyncio.create_task(work)
        stopped = asyncio.create_task(self._stop.wait())
        try:
            events: list[asyncio.Future[Any]] = [task, stopped, self._failed]
            done, _ = await asyncio.wait(events, return_when=asyncio.FIRST_COMPLETED)
            for future in done:
                future.result()
        finally:
            task.cancel()
            stopped.cancel()

    @asynccontextmanager
    async def _run_nodes(self) -> AsyncIterator[None]:
        """Start all nodes, and stop them when the block ends."""
        try:
            for child in list(self._children):
                child.start()
            yield
        finally:
            await asyncio.gather(*(child.stop() for child in self._children))

    def _on_node_exit(self, error: NodeExitedError) -> None:
        """Report a node's unexpected exit at the prompt, or fail the demo if there is no prompt."""
        if self._has_prompt and self._is_serving:
            terminal.print_stderr(f"\n{error}\n'restart {error.node_id}' brings it back")
        elif not self._failed.done():
            self._failed.set_exception(error)

    def _install_signal_handlers(self) -> None:
        loop = asyncio.get_running_loop()

        def on_signal() -> None:
            if self._stop.is_set():  # A second signal kills the nodes immediately.
                for child in self._children:
                    child.node.send(signal.SIGKILL)
            self._stop.set()

        for number in _SIGNALS:
            if number is not signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:
                loop.add_signal_handler(number, on_signal)  # Under nohup, SIGHUP stays ignored.

    @asynccontextmanager
    async def _run_load(self) -> AsyncIterator[None]:
        """Run the background load during the block, if one was requested."""
        options = self._options
        if options.load is None:
            yield
            return
        endpoints = {node.node_id: node.client for node in self._plan.nodes}
        status_line = StatusLine(beside_prompt=self._has_prompt and repl.is_interactive())
        with status_line:
            rate = options.load_rate or demo_load.DEFAULT_RATE
            async with demo_load.LoadGenerator(endpoints, options.load, rate) as load:
                display = asyncio.create_task(demo_load.show_statistics(load, status_line))
                try:
                    yield
                finally:
                    display.cancel()

    @asynccontextmanager
    async def _run_prompt(self, control: DemoController) -> AsyncIterator[None]:
        """Run the prompt in a thread during the block.

        Leaving the prompt stops the demo, and leaving the block cancels the current command. The
        thread is a daemon, because a thread that is waiting for input cannot be interrupted.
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
            return Reply("", quits=True) if self._stop.is_set() else await control.run(line)

        def run(line: str) -> Reply:
            return asyncio.run_coroutine_threadsafe(answer(line), loop).result()

        def ended(error: OSError | None) -> None:
            if error is not None and not self._failed.done():
                self._failed.set_exception(error)
            self._stop.set()

        def serve() -> None:
            error: OSError | None = None
            try:
                repl.run_prompt(run, repl.input_lines(nodes))
            except CancelledError:  # The demo is stopping.
                pass
            except OSError as unwritable:  # The output pipe was closed, or the disk is full.
                error = unwritable
            finally:
                with contextlib.suppress(RuntimeError):  # The event loop is already closed.
                    loop.call_soon_threadsafe(ended, error)

        threading.Thread(target=serve, daemon=True, name="prompt").start()
        try:
            yield
        finally:
            self._stop.set()
            # Otherwise the command could start a node that is never stopped.
            if command is not None:
                command.cancel()
                await asyncio.wait([command])

    # --- Startup output ----------------------------------------------------------------------

    async def _print_introduction(self, control: DemoController) -> None:
        """Print the addresses, and write a sample key via one node and read it via another.

        The load tests parse the lines that start with `export DYNAKV_ENDPOINTS=` and `get `.
        """
        started = time.monotonic()
        nodes = self._plan.nodes
        first, second = nodes[0], nodes[1 % len(nodes)]
        async with (
            AsyncClient(first.client, fail_fast=True) as writer,
            AsyncClient(second.client, fail_fast=True) as reader,
        ):
            # Wait for the cluster first, so that its startup does not count as latency of the put.
            await _read_sample(writer, started)
            put_started = time.monotonic()
            version = await _write_sample(writer, started)
            put_ms = (time.monotonic() - put_started) * 1000
            found = await _verify_sample(reader, started)
        views = await control.wait_for_convergence()
        view = views[first.node_id]
        if self._options.in_memory:
            print(f"Started a {len(nodes)}-node cluster in memory. Logs are in {self._directory}")
            print("Nothing is durable: a node that stops loses all of its data.")
        else:
            print(f"Started a {len(nodes)}-node cluster. Data and logs are in {self._directory}")
        for node in nodes:
            print(
                f"  {node.node_id}  clients {node.client}  peers {node.peer}  redis {node.redis}"
                f"  http {node.http}"
            )
        self._print_keyspaces()
        self._print_how_to_connect()
        key, value = _SAMPLE_KEY.decode(), _SAMPLE_VALUE.decode()
        print("\nWriting a sample key and reading it back:")
        print(f"put {key} {value} via {first.node_id}: OK in {put_ms:.0f} ms")
        print(f"  stamp {format_stamp(version.time, version.writer)}")
        if view is not None:
            print(f"  replicas {', '.join(replicas_of(view, _SAMPLE_KEY))}")
        comparison = "same stamp" if found == version else "newer stamp"
        print(f"get {key} via {second.node_id}: {value} ({comparison})", flush=True)
        if self._options.once:
            print(f"\n{(await control.run('ring')).text}", flush=True)
        elif self._has_prompt:
            terminal.print_stderr(
                "\nType 'help' for a list of commands. 'quit' or Ctrl-C stops the cluster."
            )
        else:
            terminal.print_stderr("\nCtrl-C stops the cluster.")

    def _print_keyspaces(self) -> None:
        raft = "Raft: linearizable, with counters, locks and transactions"
        default = raft if self._plan.mode == "raft" else "leaderless: the last write wins"
        print("\nKeyspaces:")
        print(f"  default  Redis database 0  {default}")
        print(f"  strong   Redis database 1  {raft}")

    def _print_how_to_connect(self) -> None:
        http = self._plan.nodes[0].http
        variables = {"DYNAKV_ENDPOINTS": self._plan.endpoints()}
        if self._plan.secure:
            secrets = DemoSecrets(self._directory)
            variables |= secrets.user_variables()
            encryption = "" if self._options.in_memory else " The data files are encrypted."
            print(f"TLS, authentication and the audit log are on.{encryption}")
            print(f"\nDashboard: https://{http}/")
            print("The browser does not know the demo's CA and will show a warning.")
            print(f"Log in as admin, with the password in {secrets.password_file}")
        else:
            print(f"\nDashboard: http://{http}/")
        print("\nTo connect with dynakv-cli or dynakv-admin, first run this in another terminal:")
        for name, value in variables.items():
            print(f"export {name}={shlex.quote(value)}")


@contextlib.contextmanager
def _directory(plan: DemoPlan, persist: Path | None) -> Iterator[Path]:
    """Yield the directory for data, logs and secrets. Delete it afterwards unless it persists."""
    if persist is not None:
        cluster.save_plan(plan, persist)
        prepare_credentials(plan, persist.resolve())
        discard_departed_nodes(plan, persist)
        yield persist.resolve()
        return
    directory = Path(tempfile.mkdtemp(prefix="dynakv-demo-"))
    try:
        prepare_credentials(plan, directory)
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


async def _write_sample(client: AsyncClient, started: float) -> Stamp:
    """Write the sample key as soon as a quorum is available, and return the write's version.

    A retry is safe even after an unknown outcome, because every attempt writes the same value and
    no other client writes this key.
    """
    while True:
        try:
            return (await client.put(_SAMPLE_KEY, _SAMPLE_VALUE)).stamp
        except (RefusedError, UnknownOutcomeError) as error:
            await _pause_before_retry(error, started)


async def _read_sample(client: AsyncClient, started: float) -> Entry | None:
    """Read the sample key as soon as a quorum is available."""
    while True:
        try:
            return await client.get_entry(_SAMPLE_KEY)
        except RefusedError as error:
            await _pause_before_retry(error, started)


async def _verify_sample(client: AsyncClient, started: float) -> Stamp | None:
    found = await _read_sample(client, started)
    if found is None or found.value != _SAMPLE_VALUE:
        raise RefusedError(f"wrote {_SAMPLE_VALUE!r} but read back {found and found.value!r}")
    return found.stamp


async def _pause_before_retry(error: DynaKVError, started: float) -> None:
    """Pause before the next attempt, or raise RefusedError if the startup time is used up."""
    if (time.monotonic() - started) * 1000 > READY_TIMEOUT_MS:
        raise RefusedError(f"the cluster was not ready within {READY_TIMEOUT_MS} ms: {error}")
    await asyncio.sleep(RETRY_MS / 1000)
