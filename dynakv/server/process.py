"""x"""

import asyncio
import gc
import os
import resource
import secrets
import signal
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from random import Random
from typing import Any, Final, TypeVar

import structlog
from msgspec.structs import replace

from dynakv import limits
from dynakv.api.grpc import server
from dynakv.api.grpc.join import JoinRequests
from dynakv.api.redis import server as redis_server
from dynakv.core.address import format_address, parse_address
from dynakv.core.topology import layout as topology_layout
from dynakv.core.topology.layout import Layout
from dynakv.errors import EXIT_SOFTWARE, RefusedError, StorageError, UsageError
from dynakv.node.messages.topology import PushLayoutRequest
from dynakv.node.node import Node, NodeConfig
from dynakv.server import join, systemd
from dynakv.server.admin import AdminService
from dynakv.server.config.load import resume_at_stored_address
from dynakv.server.config.schema import Config
from dynakv.server.driver import Driver, read_clocks
from dynakv.server.logs import configure_logs
from dynakv.server.membership import Membership, refuse_twin, ways
from dynakv.server.ports import why_taken
from dynakv.storage.directory import check_usable, is_new
from dynakv.storage.snapshot.service import SnapshotService
from dynakv.storage.snapshot.writer import SnapshotOptions
from dynakv.storage.store import Store
from dynakv.transport.listener import listen_error
from dynakv.transport.peers import PeerTransport
from dynakv.version import __version__

STDIN_BYTES: Final = 4_096
# A thread that needs the GIL (SQLite's, at every statement) waits this long beside a busy event
# loop. With Python's 5 ms batches of 256 rows got 16,000 rows a second through, so 97,000; the loop
# keeps 98 % of its pace.
SWITCH_INTERVAL_S: Final = 0.0001
# Requests make garbage without cycles, which needs no collector. Its default of 700 allocations
# would walk the youngest objects thousands of times a second and find nothing.
GC_THRESHOLDS: Final = (50_000, 20, 50)

Door = TypeVar("Door", server.Server, redis_server.RedisListener)

log = structlog.get_logger()


def run_node(config: Config, *, until_stdin_closes: bool = False) -> int:
    """Run the node until it is told to stop; return the exit code, which is 0.

    Raises StorageError and RefusedError where it cannot start. A disk that fails later ends the
    process with exit code 70.
    """
    configure_logs()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    gc.collect()
    gc.freeze()  # modules stay for the life of the process: never look at them again
    gc.set_threshold(*GC_THRESHOLDS)
    with asyncio.Runner(loop_factory=_loop_factory()) as runner:
        return runner.run(serve(config, until_stdin_closes=until_stdin_closes))


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Return uvloop's factory where there is one (27 % more unary calls), else asyncio's own."""
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.new_event_loop


async def serve(config: Config, *, until_stdin_closes: bool = False) -> int:
    """Run the node until a signal, or with `until_stdin_closes` until stdin ends; return 0.

    Raises StorageError where the data directory is refused and RefusedError where an address is
    taken.
    """
    _raise_file_limit()
    stop = asyncio.Event()
    _on_stop(stop, until_stdin_closes=until_stdin_closes)
    layout = config.layout()
    with _starting(config):
        new = is_new(config.node.data_dir)
    if new:
        _refuse_taken(config)  # before it leaves a directory behind, or others count on this node
    if new and config.cluster.join:
        with _starting(config):
            check_usable(config.node.data_dir)
        found = await join.admitted(config, stop)
        if found is None:
            return 0
        layout = found
    elif new and len(layout.members) == 1:  # nobody else has to come to the same id
        layout = replace(layout, cluster_id=secrets.randbits(64) or 1)
    with _starting(config):
        store = await Store.open(
            config.node.data_dir, config.node_id, topology_layout.encode(layout)
        )
    try:
        known = topology_layout.decode(store.persisted.layout)
        config = resume_at_stored_address(config, known)
        await refuse_twin(config, known)
        await join.refuse_other_cluster(config, known.cluster_id)
        newer = await join.newer_layout(config, known)
        await _serve_with(store, config, stop, newer)
    finally:
        await store.close()
    log.info("stopped", node_id=config.node_id)
    return 0


def _raise_file_limit() -> None:
    """Take as many files as the system allows: a shell's 1,024 are few for clients and a disk."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = (
        limits.server.OPEN_FILES_MAX
        if hard == resource.RLIM_INFINITY
        else min(hard, limits.server.OPEN_FILES_MAX)
    )
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


@contextmanager
def _starting(config: Config) -> Iterator[None]:
    """Let a data directory that is refused say whose start that ends."""
    try:
        yield
    except StorageError as error:
        raise StorageError(f"node {config.node_id} cannot start: {error}") from None


def _refuse_taken(config: Config) -> None:
    """Raise RefusedError where the node could not listen on one of its addresses now."""
    redis = config.listen.redis
    for address, whom in ((config.peer_address, "peers"), (config.listen.client, "clients")):
        if why_taken(*parse_address(address)) is not None:
            raise RefusedError(str(listen_error(address, whom)))
    if redis is not None:
        why = why_taken(*parse_address(redis))
        if why is not None:
            raise RefusedError(str(redis_server.listen_error(redis, why)))


async def _serve_with(
    store: Store, config: Config, stop: asyncio.Event, newer: Layout | None
) -> None:
    """Open the doors, stay until `stop` is set, and drain.

    `newer` is a layout that others have already.
    """
    random = Random(secrets.randbits(64))  # noqa: S311 - spreads load, hides nothing
    node = Node(store.persisted, _node_config(config), random, read_clocks())
    driver = Driver(node, store)
    admin = AdminService(node, store, driver)
    snapshots = SnapshotService(
        store,
        config.snapshots,
        SnapshotOptions(wal_bytes_max=config.storage.snapshot_wal_bytes_max),
    )
    async with AsyncExitStack() as ending:
        ending.callback(_no_halt_from_here, driver)
        ending.push_async_callback(snapshots.stop)
        peers = PeerTransport(driver, ways(config, driver.layout()))
        ending.push_async_callback(peers.close)
        driver.start(peers)
        if newer is not None:
            driver.submit_peer_request(
                config.node_id, PushLayoutRequest(topology_layout.encode(newer)), lambda _: None
            )
        membership = Membership(config, node, driver, stop.set)
        ending.push_async_callback(membership.stop)
        membership.follow(peers)
        candidates = JoinRequests(driver)
        peer_door = await _opened(server.serve_peers(driver, config.peer_address, candidates))
        ending.push_async_callback(peer_door.stop)
        ending.push_async_callback(driver.flush)
        client_door = await _opened(
            server.serve_clients(
                driver, admin, config.listen.client, snapshots=snapshots, join_requests=candidates
            )
        )
        # Last in, first out: clients are drained while the node still reaches its peers.
        ending.push_async_callback(client_door.stop, limits.server.SHUTDOWN_DRAIN_MS / 1000)
        if config.listen.redis is not None:
            redis_door = await _opened(_redis_door(driver, config, config.listen.redis))
            ending.push_async_callback(redis_door.stop, limits.server.SHUTDOWN_DRAIN_MS / 1000)
        _say_ready(config, store, driver, client_door.port)
        systemd.ready()
        await _stopped_or_halted(stop, driver)
        log.info("draining", node_id=config.node_id, unanswered_keys=driver.unanswered())
        systemd.stopping()
        await client_door.set_serving(serving=False)
        # Who asks during this phase is told to go elsewhere; a closed door would only cut him off.
        driver.drain()
        await asyncio.sleep(limits.server.SHUTDOWN_REJECT_MS / 1000)


async def _stopped_or_halted(stop: asyncio.Event, driver: Driver) -> None:
    stopped = asyncio.create_task(stop.wait())
    ends: list[asyncio.Future[Any]] = [stopped, driver.halted]
    await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
    stopped.cancel()
    _exit_if_halted(driver)


def _no_halt_from_here(driver: Driver) -> None:
    """Whether it drained or was refused an address: that the last turns find the store closed is
    no failing disk."""
    _exit_if_halted(driver)
    driver.halted.cancel()


def _exit_if_halted(driver: Driver) -> None:
    if driver.halted.done():  # and logged
        with suppress(OSError, ValueError):
            sys.stderr.flush()
        # At once, past all cleaning up: storage threads may hang in the disk that failed.
        os._exit(EXIT_SOFTWARE)


def _redis_door(
    driver: Driver, config: Config, address: str
) -> Awaitable[redis_server.RedisListener]:
    return redis_server.serve(
        driver,
        address,
        value_bytes_max=config.limits.value_bytes_max,
        clock_offset_ms_max=config.timing.clock_offset_ms_max,
    )


async def _opened(opening: Awaitable[Door]) -> Door:
    """Return the door, or say that its address is taken: not the request is wrong, the moment."""
    try:
        return await opening
    except UsageError as error:
        raise RefusedError(str(error)) from None


def _node_config(config: Config) -> NodeConfig:
    timing = config.timing
    return NodeConfig(
        node_id=config.node_id,
        client_address=_reachable(config),
        value_bytes_max=config.limits.value_bytes_max,
        cache_bytes_max=config.storage.cache_bytes_max,
        clock_offset_ms_max=timing.clock_offset_ms_max,
        request_timeout_ms=timing.request_timeout_ms,
        hedge_delay_ms=timing.hedge_delay_ms,
        heartbeat_interval_ms=timing.heartbeat_interval_ms,
        suspect_timeout_ms=timing.suspect_timeout_ms,
        downtime_ms_max=timing.downtime_ms_max,
        recover_after_ms=timing.recover_after_ms,
        hint_bytes_max=config.hints.bytes_max,
        hint_age_ms=config.hints.age_ms,
        hint_pause_ms=config.hints.pause_ms,
        gc_grace_ms=config.gc.grace_ms,
        gc_interval_ms=config.gc.interval_ms,
        gc_pause_ms=config.gc.pause_ms,
        repair=config.repair.enabled,
        repair_interval_ms=config.repair.interval_ms,
        repair_pause_ms=config.repair.pause_ms,
        repair_duty_cycle_percent=config.repair.duty_cycle_percent,
        repair_sessions=config.repair.sessions,
        merkle_checkpoint_delay_ms=config.repair.merkle_checkpoint_delay_ms,
        scrub_interval_ms=config.repair.scrub_interval_ms,
    )


def _reachable(config: Config) -> str:
    """Return where clients reach this node: an address bound on every interface names none, so the
    host then is the one under which the peers know this node. Empty where nothing is known."""
    host, port = parse_address(config.listen.client)
    if host in ("0.0.0.0", "::"):  # noqa: S104 - compared, not bound
        if config.advertised is None:
            return ""
        host = parse_address(config.advertised)[0]
    return format_address(host, port) if port else ""


def _say_ready(config: Config, store: Store, driver: Driver, port: int) -> None:
    """Log the one line that tools wait for."""
    layout = driver.layout()
    log.info(
        "ready",
        node_id=config.node_id,
        client=format_address(parse_address(config.listen.client)[0], port),
        peer=config.peer_address,
        redis=config.listen.redis,
        data_dir=str(config.node.data_dir),
        incarnation=f"{store.persisted.incarnation:016x}",
        starts=store.persisted.starts,
        cluster_id=f"{layout.cluster_id:016x}",
        epoch=layout.epoch,
        members=len(layout.members),
        pid=os.getpid(),
        version=__version__,
    )


def _on_stop(stop: asyncio.Event, *, until_stdin_closes: bool) -> None:
    """Let signals, and with `until_stdin_closes` the end of stdin, set the event."""
    loop = asyncio.get_running_loop()

    def asked(number: int) -> Callable[[], None]:
        def on_signal() -> None:
            if stop.is_set():
                # Nothing acknowledged is only in memory: there is nothing to lose.
                os._exit(128 + number)
            stop.set()

        return on_signal

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, asked(number))
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # as under nohup
        loop.add_signal_handler(signal.SIGHUP, asked(signal.SIGHUP))
    if until_stdin_closes:
        stdin = sys.stdin.fileno()

        def on_input() -> None:
            if not os.read(stdin, STDIN_BYTES):
                loop.remove_reader(stdin)
                stop.set()

        loop.add_reader(stdin, on_input)
