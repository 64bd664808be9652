"""Startup and shutdown of one node process (`dynakv start`).

`run_node` tunes the interpreter, and `serve` assembles the store, the node, the driver, the peer
transport and the listeners.

SIGHUP reloads the log level and the certificates (`server/config/reload.py`). The first SIGTERM or
SIGINT starts a graceful shutdown, as does the node's removal from the cluster or the discovery of a
second process with the same node ID:

1. The health checks fail, and the node transfers its Raft leaderships. It keeps serving clients for
   `timing.shutdown_delay_ms`, and for up to `SHUTDOWN_TRANSFER_MS` until the transfers are done. A
   removed or duplicate node rejects new client requests instead.
2. The HTTP, Redis and gRPC listeners close in this order. Each waits up to `SHUTDOWN_DRAIN_MS` for
   unfinished calls. Peers are still served during this time.
3. The Merkle trees are checkpointed, and the WAL is merged into the database.

A second signal exits immediately, which loses no acknowledged write. If the driver halts, for
example after a disk failure, the process exits immediately with code 70 and writes nothing more.
If it halts on corruption, the process instead restarts itself (`server/salvage.py`).
"""

import asyncio
import gc
import os
import resource
import secrets
import signal
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, contextmanager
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
from dynakv.errors import EXIT_SOFTWARE, RefusedError, StorageError, UsageError
from dynakv.faults import handle_loop_exception
from dynakv.interfaces import SnapshotManager
from dynakv.node.messages.topology import PushLayoutRequest
from dynakv.node.node import Node, NodeConfig
from dynakv.observability.logging import configure_logs, flush_logs
from dynakv.observability.loop_lag import measure_loop_lag
from dynakv.security.encryption import PUBLIC_KEY, MasterKeys
from dynakv.security.tls import NodeTls
from dynakv.server import encryption, join, salvage, systemd
from dynakv.server.admin import AdminService
from dynakv.server.config.checks import find_unusable_advertised
from dynakv.server.config.diagnostics import ConfigDiagnostics
from dynakv.server.config.load import check_stored_mode, resume_at_stored_address
from dynakv.server.config.reload import ConfigReloader
from dynakv.server.config.schema import ServerConfig
from dynakv.server.driver import Driver, read_clocks
from dynakv.server.first_admin import AdminSetup, warn_if_users_exist
from dynakv.server.membership import LayoutWatcher, check_no_duplicate, peer_addresses
from dynakv.server.memory import release_memory_periodically
from dynakv.storage.engine import StorageEngine
from dynakv.storage.memory import MemoryEngine, NoSnapshots
from dynakv.storage.salvage.procedure import last_salvage_ms
from dynakv.storage.snapshot.service import SnapshotService
from dynakv.storage.snapshot.writer import SnapshotOptions
from dynakv.storage.sqlite.directory import check_usable, is_new
from dynakv.storage.sqlite.store import Store
from dynakv.transport.connection import start_task
from dynakv.transport.join_client import JoinResponse
from dynakv.transport.listener import ListenerResources, Purpose, check_address
from dynakv.transport.peers import PeerTransport
from dynakv.version import __version__

STDIN_BYTES: Final = 4_096
# While the event loop is busy, another thread waits this long for the GIL, and the SQLite thread
# needs the GIL for every statement. With batches of 256 rows, Python's default of 5 ms allowed
# 16,000 rows per second and this value allows 97,000. The event loop keeps 98% of its speed.
SWITCH_INTERVAL_S: Final = 0.0001
# Requests create garbage without cycles, which reference counting frees. With the default threshold
# of 700 allocations, the collector would run thousands of times per second and find nothing.
GC_THRESHOLDS: Final = (50_000, 20, 50)

Listener = TypeVar("Listener")

log = structlog.get_logger()


def run_node(load_config: Callable[[], ServerConfig], *, until_stdin_closes: bool = False) -> int:
    """Tune the interpreter, run the node until it is asked to stop, and return exit code 0.

    `serve` describes the arguments and the startup errors. An invalid configuration raises
    `UsageError`. A disk failure after startup ends the process with exit code 70.
    """
    config = load_config()
    configure_logs(config.log.level)
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    gc.collect()
    gc.freeze()  # Modules are never freed, so the collector does not need to scan them again.
    gc.set_threshold(*GC_THRESHOLDS)
    with asyncio.Runner(loop_factory=_loop_factory()) as runner:
        runner.get_loop().set_exception_handler(handle_loop_exception)
        runner.get_loop().create_task(release_memory_periodically())  # The runner cancels it.
        return runner.run(serve(config, load_config, until_stdin_closes=until_stdin_closes))


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Return uvloop's loop factory (27% more unary calls per second), or None if it is missing."""
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.new_event_loop


async def serve(
    config: ServerConfig,
    load_config: Callable[[], ServerConfig],
    *,
    until_stdin_closes: bool = False,
) -> int:
    """Run the node in the current event loop until it is asked to stop, and return 0.

    Args:
        config: The validated configuration.
        load_config: Loads the configuration again after SIGHUP.
        until_stdin_closes: Also stop at the end of stdin. The demo uses this so that its nodes do
            not outlive it.

    Raises:
        UsageError: The certificates cannot be used.
        StorageError: The data directory cannot be used.
        RefusedError: An address is in use, or the node conflicts with a running cluster.
    """
    _raise_file_limit()
    stop = asyncio.Event()
    _install_stop_handlers(stop, until_stdin_closes=until_stdin_closes)
    reloader = ConfigReloader(config, load_config)
    tls = config.tls.load(config.node_id, config.cluster.name or "")
    with ExitStack() as cleanup:
        cleanup.callback(start_task(reloader.run(tls)).cancel)
        if tls is not None:
            cleanup.callback(start_task(tls.watch()).cancel)
        return await _start_and_serve(config, stop, tls)


async def _start_and_serve(config: ServerConfig, stop: asyncio.Event, tls: NodeTls | None) -> int:
    """Join the cluster if necessary, open the store, and serve until `stop` is set."""
    layout = config.layout()
    responses: list[JoinResponse] = []
    with _startup_errors(config):
        master_keys = encryption.load_master_keys(config)
        is_first_start = config.in_memory or is_new(config.node.data_dir)
    if is_first_start:
        # Fail before a data directory is created and before a cluster admits this node.
        _check_ports(config)
        await join.check_same_engine(config, tls)
    if is_first_start and config.cluster.join:
        if not config.in_memory:
            with _startup_errors(config):
                check_usable(config.node.data_dir, master_keys)
        joined = await join.join_cluster(config, stop, tls)
        if joined is None:
            return 0
        layout, responses = joined
    # A single node can use a random cluster ID, because no peer has to derive the same one.
    elif is_first_start and len(layout.members) == 1:
        layout = replace(layout, cluster_id=secrets.randbits(64) or 1)
    with _startup_errors(config):
        store = await _open_engine(config, topology_layout.encode(layout), master_keys, stop)
    if store is None:
        return 0
    try:
        stored_layout = topology_layout.decode(store.persisted.layout)
        check_stored_mode(config, stored_layout)
        config = resume_at_stored_address(config, stored_layout)
        await check_no_duplicate(config, stored_layout, tls=tls)
        await join.check_same_cluster(config, stored_layout.cluster_id, tls)
        responses += await join.query_seeds(config, stored_layout, tls)
        await _serve_with(store, config, stop, responses, tls)
    finally:
        await store.close()
    log.info("stopped", node_id=config.node_id)
    return 0


async def _open_engine(
    config: ServerConfig, layout: bytes, master_keys: MasterKeys | None, stop: asyncio.Event
) -> StorageEngine | None:
    """Open the configured storage engine, or return None if `stop` is set during a salvage.

    `layout` is used only if the engine has no data yet.
    """
    if config.in_memory:
        log.warning(
            "not_durable", reason="storage.engine is 'memory', so no data is written to disk"
        )
        return MemoryEngine(config.node_id, layout, config.storage.in_memory_bytes_max)
    return await salvage.open_store(config, layout, master_keys, stop)


def _watch_store(
    store: Store, config: ServerConfig, driver: Driver, node: Node, cleanup: AsyncExitStack
) -> None:
    cleanup.callback(salvage.watch_store(store, driver, node).cancel)
    if store.master_keys is not None:
        cleanup.callback(start_task(encryption.follow_master_key(store, config.snapshots)).cancel)


def _admin_service(
    node: Node,
    store: StorageEngine,
    config: ServerConfig,
    driver: Driver,
    resources: ListenerResources,
    cleanup: AsyncExitStack,
) -> AdminService:
    diagnostics = ConfigDiagnostics(config)
    cleanup.callback(start_task(diagnostics.watch_files()).cancel)
    return AdminService(
        node,
        store,
        driver,
        resources,
        config.storage.memory_shares,
        last_salvage_ms=0 if config.in_memory else last_salvage_ms(config.node.data_dir),
        advertised=config.advertised_addresses,
        diagnostics=diagnostics,
    )


def _snapshot_service(store: StorageEngine, config: ServerConfig) -> SnapshotService | NoSnapshots:
    if not isinstance(store, Store):
        return NoSnapshots()
    options = SnapshotOptions(wal_bytes_max=config.storage.snapshot_wal_bytes_max)
    return SnapshotService(store, config.snapshots, options)


def _raise_file_limit() -> None:
    """Raise the limit on open files, because the usual 1,024 is too low for many clients."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = (
        limits.server.OPEN_FILES_MAX
        if hard == resource.RLIM_INFINITY
        else min(hard, limits.server.OPEN_FILES_MAX)
    )
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


@contextmanager
def _startup_errors(config: ServerConfig) -> Iterator[None]:
    """Add the node ID to the message of a StorageError raised during startup."""
    try:
        yield
    except StorageError as error:
        raise type(error)(f"node {config.node_id} cannot start: {error}") from None


def _check_ports(config: ServerConfig) -> None:
    """Raise RefusedError if the node cannot listen on one of its addresses."""
    try:
        check_address(config.peer_address, Purpose.PEERS)
        check_address(config.listen.client, Purpose.CLIENTS)
        if config.listen.redis is not None:
            check_address(config.listen.redis, Purpose.REDIS)
        if config.listen.http is not None:
            check_address(config.listen.http, Purpose.HTTP)
    except UsageError as error:
        raise RefusedError(str(error)) from None


async def _serve_with(
    store: StorageEngine,
    config: ServerConfig,
    stop: asyncio.Event,
    responses: Sequence[JoinResponse],
    tls: NodeTls | None = None,
) -> None:
    """Open the listeners, serve until `stop` is set, and shut down gracefully.

    `responses` are the members' responses to the join requests of this process.
    """
    random = Random(secrets.randbits(64))  # noqa: S311 - not used for secrets
    node = Node(store.persisted, _node_config(config), random, read_clocks())
    driver = Driver(node, store, slow_request_ms=config.timing.slow_request_ms)
    bounds = config.limits
    resources = ListenerResources(bounds.connections_max, bounds.memory_bytes_max, tls)
    snapshots = _snapshot_service(store, config)
    async with AsyncExitStack() as cleanup:
        cleanup.callback(driver.halted.cancel)  # A closed store is not a failed disk.
        cleanup.push_async_callback(_exit_if_halted, driver, store, node, stop)
        admin = _admin_service(node, store, config, driver, resources, cleanup)
        if isinstance(store, Store):
            _watch_store(store, config, driver, node, cleanup)
        cleanup.push_async_callback(snapshots.stop)
        peers = PeerTransport(driver, peer_addresses(config, driver.layout()), tls=tls)
        cleanup.push_async_callback(peers.close)
        _start_tracing(config, driver, cleanup)
        _start_access_control(config, store, driver, cleanup)
        driver.start(peers)
        _apply_join_responses(config, node, driver, responses)
        watcher = LayoutWatcher(config, node, driver, stop.set, tls)
        cleanup.push_async_callback(watcher.stop)
        watcher.start(peers)
        join_requests = JoinRequests(driver)
        opening = server.serve_peers(
            driver, config.peer_address, join_requests, resources, admin=admin, snapshots=snapshots
        )
        peer_listener = await _open_listener(opening)
        cleanup.push_async_callback(peer_listener.stop)
        cleanup.push_async_callback(driver.flush)
        client_listener = await _open_listener(
            server.serve_clients(
                driver,
                admin,
                config.listen.client,
                engine=config.listen.grpc_engine,
                resources=resources,
                snapshots=snapshots,
                join_requests=join_requests,
            )
        )
        # Cleanup runs in reverse order, so clients are drained while the peers are still connected.
        cleanup.push_async_callback(client_listener.stop, limits.server.SHUTDOWN_DRAIN_MS / 1000)
        await _open_optional_listeners(config, driver, admin, snapshots, resources, cleanup)
        _log_ready(config, store, driver, client_listener.port)
        systemd.notify_ready()
        await _wait_for_stop(stop, driver)
        await _exit_if_halted(driver, store, node, stop)
        if watcher.has_lost_membership:
            driver.drain()
        await _prepare_to_stop(config, node, driver, client_listener)
    if watcher.duplicate_error is not None:
        raise watcher.duplicate_error


def _apply_join_responses(
    config: ServerConfig, node: Node, driver: Driver, responses: Sequence[JoinResponse]
) -> None:
    """Check the members' responses for evidence of lost data, and apply their newest layout."""
    for response in responses:
        epoch = response.layout.epoch
        node.rollback_detector.check_join_response(response.node_id, response.last_seen, epoch)
    newest = max((r.layout for r in responses), key=lambda layout: layout.epoch, default=None)
    if newest is not None and newest.epoch > node.layout.epoch:
        push = PushLayoutRequest(topology_layout.encode(newest))
        driver.submit_peer_request(config.node_id, push, lambda _: None)


async def _prepare_to_stop(
    config: ServerConfig, node: Node, driver: Driver, client_listener: server.Server
) -> None:
    """Give clients and Raft groups time to move to other nodes before the listeners close."""
    log.info("draining", node_id=config.node_id, unanswered_keys=driver.unanswered())
    systemd.notify_stopping()
    await client_listener.set_serving(serving=False)
    driver.resign()
    deadline_ms = driver.now().mono_ms + limits.server.SHUTDOWN_TRANSFER_MS
    await asyncio.wait([driver.halted], timeout=config.timing.shutdown_delay_ms / 1000)
    while (groups := node.leaderships_to_transfer()) and not driver.halted.done():
        if driver.now().mono_ms >= deadline_ms:
            log.warning("leadership_transfer_incomplete", groups=groups)
            return
        await asyncio.sleep(limits.server.SHUTDOWN_POLL_MS / 1000)


def _start_tracing(config: ServerConfig, driver: Driver, cleanup: AsyncExitStack) -> None:
    if config.tracing.endpoint is not None:
        from dynakv.observability.tracing.export import SpanExport
        from dynakv.observability.tracing.tracer import RequestTracer

        export = SpanExport(config.tracing.endpoint, config.node_id)
        cleanup.push_async_callback(export.stop)
        driver.tracer = RequestTracer(export.tracer, config.tracing.sample_ratio, driver.layout)


def _start_access_control(
    config: ServerConfig, store: StorageEngine, driver: Driver, cleanup: AsyncExitStack
) -> None:
    auth, audit = config.auth, config.audit
    if not auth.enabled:
        cleanup.callback(start_task(warn_if_users_exist(driver)).cancel)
        return
    from dynakv.security.access import AccessOptions, AccessService
    from dynakv.security.audit import AuditOptions
    from dynakv.security.tokens import ExternalIssuer

    issuer = audit_options = None
    if auth.jwks_url and auth.jwt_issuer and auth.jwt_audience:
        issuer = ExternalIssuer(
            auth.jwks_url, auth.jwt_issuer, auth.jwt_audience, auth.jwt_algorithm
        )
    if audit.file is not None:
        keyspaces = frozenset(audit.keyspaces)
        audit_options = AuditOptions(audit.file, keyspaces, audit.file_bytes_max, audit.backups)
    options = AccessOptions(
        auth.password_cost,
        auth.token_lifetime_ms,
        issuer,
        audit_options,
        driver.is_clock_suspect,
        driver.may_have_old_layout,
    )
    driver.access = access = AccessService(config.node_id, lambda: driver.layout().auth, options)
    cleanup.callback(access.close)
    key = store.key if isinstance(store, Store) else PUBLIC_KEY
    cleanup.callback(start_task(AdminSetup(config, driver, access, key).run()).cancel)


async def _wait_for_stop(stop: asyncio.Event, driver: Driver) -> None:
    stopped = asyncio.create_task(stop.wait())
    events: list[asyncio.Future[Any]] = [stopped, driver.halted]
    await asyncio.wait(events, return_when=asyncio.FIRST_COMPLETED)
    stopped.cancel()


async def _exit_if_halted(
    driver: Driver, store: StorageEngine, node: Node, stop: asyncio.Event
) -> None:
    """If the driver has halted, restart the process after corruption, and otherwise end it."""
    if not driver.halted.done():
        return
    is_reported = isinstance(store, Store) and await salvage.report_corruption(store, node)
    if is_reported and not stop.is_set():
        salvage.restart_process()
    flush_logs()  # The driver has already logged the reason.
    # Skip all cleanup, because storage threads may be stuck on the failed disk.
    os._exit(EXIT_SOFTWARE)


async def _open_optional_listeners(
    config: ServerConfig,
    driver: Driver,
    admin: AdminService,
    snapshots: SnapshotManager,
    resources: ListenerResources,
    cleanup: AsyncExitStack,
) -> None:
    """Open the Redis and HTTP listeners if they are configured. `cleanup` closes them."""
    drain_s = limits.server.SHUTDOWN_DRAIN_MS / 1000
    if config.listen.redis is not None:
        redis_listener = await _open_listener(
            redis_server.serve(
                driver,
                config.listen.redis,
                resources=resources,
                value_bytes_max=config.limits.value_bytes_max,
                clock_offset_ms_max=config.timing.clock_offset_ms_max,
            )
        )
        cleanup.push_async_callback(redis_listener.stop, drain_s)
    if config.listen.http is not None:
        # These imports take a noticeable time, so a node without an HTTP listener skips them.
        from dynakv.api.http import server as http_server
        from dynakv.api.http.listener.origins import OriginPolicy
        from dynakv.api.http.services import Services
        from dynakv.transport.admin_client import AdminClient

        cleanup.callback(start_task(measure_loop_lag(admin.loop_lag)).cancel)
        # This node dials its own listening address, because the advertised one may be behind NAT.
        own = {str(config.node_id): config.peer_address}
        admin_client = AdminClient(
            lambda: peer_addresses(config, driver.layout()) | own,
            driver.layout().cluster_id,
            resources.tls,
        )
        cleanup.push_async_callback(admin_client.close)
        services = Services(driver, admin, snapshots, admin_client)
        policy = OriginPolicy(config.http_hosts, config.http.allowed_origins)
        http_listener = await _open_listener(
            http_server.serve(services, config.listen.http, resources, policy)
        )
        cleanup.push_async_callback(http_listener.stop, drain_s)


async def _open_listener(opening: Awaitable[Listener]) -> Listener:
    """Wait for a listener to open. Report a bind failure as RefusedError, since it is temporary."""
    try:
        return await opening
    except UsageError as error:
        raise RefusedError(str(error)) from None


def _node_config(config: ServerConfig) -> NodeConfig:
    timing = config.timing
    return NodeConfig(
        node_id=config.node_id,
        client_address=config.advertised_addresses.get("client", ""),
        value_bytes_max=config.limits.value_bytes_max,
        cache_bytes_max=config.storage.memory_shares.row_cache_bytes,
        raft_memory_bytes_max=config.storage.memory_shares.raft_logs_bytes,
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
        hide_keys=config.encryption.master_key_file is not None,
        repair=config.repair.enabled,
        repair_interval_ms=config.repair.interval_ms,
        repair_pause_ms=config.repair.pause_ms,
        repair_duty_cycle_percent=config.repair.duty_cycle_percent,
        repair_sessions=config.repair.sessions,
        merkle_checkpoint_delay_ms=config.repair.merkle_checkpoint_delay_ms,
        scrub_interval_ms=config.repair.scrub_interval_ms,
    )


def _log_ready(config: ServerConfig, store: StorageEngine, driver: Driver, port: int) -> None:
    """Log the `ready` event, which scripts and tests wait for."""
    for setting, reason in find_unusable_advertised(config):
        log.warning("advertised_address_unusable", setting=setting, reason=reason)
    layout = driver.layout()
    log.info(
        "ready",
        node_id=config.node_id,
        client=format_address(parse_address(config.listen.client)[0], port),
        peer=config.peer_address,
        redis=config.listen.redis,
        http=config.listen.http,
        advertised=config.advertised_addresses,
        data_dir=None if config.in_memory else str(config.node.data_dir),
        incarnation=f"{store.persisted.incarnation:016x}",
        starts=store.persisted.starts,
        cluster_id=f"{layout.cluster_id:016x}",
        epoch=layout.epoch,
        members=len(layout.members),
        pid=os.getpid(),
        version=__version__,
    )


def _install_stop_handlers(stop: asyncio.Event, *, until_stdin_closes: bool) -> None:
    """Set `stop` on a termination signal and, if requested, at the end of stdin."""
    loop = asyncio.get_running_loop()

    def make_handler(number: int) -> Callable[[], None]:
        def on_signal() -> None:
            if stop.is_set():
                # This is safe, because every acknowledged write is already on disk.
                flush_logs()
                os._exit(128 + number)
            stop.set()

        return on_signal

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, make_handler(number))
    if until_stdin_closes:
        stdin = sys.stdin.fileno()

        def on_input() -> None:
            if not os.read(stdin, STDIN_BYTES):
                loop.remove_reader(stdin)
                stop.set()

        loop.add_reader(stdin, on_input)
