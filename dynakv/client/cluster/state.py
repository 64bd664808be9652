"""The client's view of the cluster (endpoints, layout and time), and its background refresh.

The layout is the cluster's members, keyspaces and replica placement, and its epoch is its version.

The client can send requests (`is_open`) once the first endpoint has responded to a handshake, which
provides the time and the layout. The other endpoints are added as they respond. A background task
probes failed endpoints, and periodically handshakes with a few nodes to refresh the time and the
layout epoch. A newer epoch makes the client fetch the layout.

The layout lists the client addresses of all nodes. Addresses that were not configured are probed in
a separate task, so that an unreachable one delays neither calls nor the configured endpoints.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Coroutine, Sequence
from random import Random
from typing import Any, Final

from dynakv.client import retry, settings
from dynakv.client.cluster.channels import Channels
from dynakv.client.cluster.clock import ClientClock, mono_ms
from dynakv.client.cluster.routing import Router
from dynakv.client.retry import AttemptFailure, FailureCause
from dynakv.client.security.loader import CredentialLoader
from dynakv.client.settings import ClientSettings
from dynakv.errors import DynaKVError, RefusedError, UnreachableError, UsageError
from dynakv.v1 import kvstore_pb2 as pb

REFRESH_NODES_MAX: Final = 5  # Nodes contacted per refresh. That is enough for a median.


class ClusterState:
    """One client's channels, router and clock, kept up to date by handshakes. Not thread-safe."""

    def __init__(
        self, client_settings: ClientSettings, random: Random, parent: "ClusterState | None" = None
    ) -> None:
        """Create the state without connecting.

        `random` generates the ID that makes this client's write versions unique, and shuffles the
        endpoints. After a fork, `parent` is the state of the parent process. The child continues
        its clock, and keeps its credentials because it may lack the right to read the files.
        """
        self._settings = client_settings
        fail_fast = client_settings.fail_fast
        loader = parent.loader if parent else CredentialLoader(client_settings.credentials)
        self.loader: CredentialLoader = loader
        for endpoint in client_settings.endpoints:
            loader.check_endpoint(endpoint)
        self.channels = Channels(
            grace_ms=settings.FAIL_FAST_GRACE_MS if fail_fast else settings.GRACE_MS,
            metadata=client_settings.metadata,
            loader=loader,
        )
        self._handshake_timeout_ms = settings.CONNECT_MS
        if fail_fast:  # A slow node gets few chances, so each is as long as an attempt of a call.
            self._handshake_timeout_ms = max(
                settings.CONNECT_MS, client_settings.attempt_timeout_ms
            )
        writer = random.getrandbits(64)
        self.clock: ClientClock = parent.clock if parent else ClientClock(writer)
        self.clock.writer = writer
        self.router = Router(
            client_settings.endpoints,
            random,
            learn_endpoints=client_settings.learn_endpoints,
            in_order=fail_fast,
        )
        self.is_open = False  # True once a node has responded to a handshake.
        self._random = random
        self._mixed_clusters_error: UsageError | None = None
        self._open_task: asyncio.Task[None] | None = None
        self._last_failure = "none has been contacted yet"
        # The last handshake that reached a server and was rejected by it.
        self._handshake_rejection: AttemptFailure | None = None
        self._closing = asyncio.Event()
        # Wakes the refresh task before its next scheduled run.
        self._wake_refresh = asyncio.Event()
        self._needs_clock_sync = False
        self._tasks: set[asyncio.Task[Any]] = set()
        self._probe_task: asyncio.Task[None] | None = None
        self._layout_task: asyncio.Task[None] | None = None
        # The cluster's earlier IDs, from before an unsafe recovery.
        self._former_cluster_ids: dict[int, None] = {}
        # Keyspaces that a recent lookup did not find.
        self._missing_keyspaces: dict[str, None] = {}

    # --- opening and closing -----------------------------------------------------------------

    async def wait_open(self, deadline_ms: int) -> None:
        """Wait until a node has responded to a handshake, connecting if necessary.

        Raises:
            UnreachableError: No endpoint responded before the deadline.
            UsageError: The endpoints belong to different clusters.
            AuthenticationError: The nodes did not accept the credentials.
        """
        if not self.is_open:
            if self._open_task is None or (self._open_task.done() and self._stops_opening):
                self._open_task = self.spawn(self._open())
            remaining_s = max(deadline_ms - mono_ms(), 0) / 1000
            done, _ = await asyncio.wait({self._open_task}, timeout=remaining_s)
            for opening in done:
                if opening.cancelled():
                    raise RefusedError("this client was closed; nothing was sent")
                opening.result()  # Propagate an exception from the task.
        if self._mixed_clusters_error is not None:
            raise self._mixed_clusters_error
        if not self.is_open:
            if self._stops_opening and self._handshake_rejection is not None:
                raise _read_error(self._handshake_rejection, ())
            tls_problem = self.channels.tls_problem
            error = UnreachableError(
                f"no endpoint answered in time; tried {', '.join(self.router.configured)}; "
                f"last error: {tls_problem or self._last_failure}; nothing was sent"
            )
            error.node_message = tls_problem
            raise error

    @property
    def _stops_opening(self) -> bool:
        """True if the client stops connecting after a failure, until the next call."""
        return self._settings.fail_fast or self._is_login_rejected

    @property
    def _is_login_rejected(self) -> bool:
        rejection = self._handshake_rejection
        return rejection is not None and rejection.is_unauthenticated

    def is_ready(self, keyspace: str) -> bool:
        """Return True if a request to the keyspace can be routed without first contacting a node.

        That requires a successful handshake, and a keyspace that is known or was recently found not
        to exist.
        """
        return self.is_open and (
            self.router.has_keyspace(keyspace) or keyspace in self._missing_keyspaces
        )

    async def wait_ready(self, keyspace: str, deadline_ms: int) -> None:
        """Wait for the first handshake, and refetch the cluster layout if it lacks the keyspace.

        The keyspace may have been created since the layout was fetched. The client needs its mode,
        because writes to Raft keyspaces carry request IDs instead of timestamps. Raises the errors
        of `wait_open`.
        """
        await self.wait_open(deadline_ms)
        if self.is_ready(keyspace):
            return
        if self._layout_task is None or self._layout_task.done():
            self._layout_task = self.spawn(self._fetch_layout())
        remaining_s = max(deadline_ms - mono_ms(), 0) / 1000
        await asyncio.wait({self._layout_task}, timeout=remaining_s)
        if not self.router.has_keyspace(keyspace):
            # Cache the miss briefly, so that a wrong name does not cause a lookup for every call.
            self._missing_keyspaces[keyspace] = None
            loop = asyncio.get_running_loop()
            loop.call_later(
                self._settings.probe_ms / 1000, self._missing_keyspaces.pop, keyspace, None
            )

    async def learn_new_keyspace(self, keyspace: str, endpoint: str, deadline_ms: int) -> None:
        """Fetch the layout from the node that has just created a keyspace, within the deadline.

        Otherwise the first requests to the keyspace would not know its mode or its replicas.
        """
        self._missing_keyspaces.pop(keyspace, None)
        handshake = self.spawn(self.handshake(endpoint))
        await asyncio.wait({handshake}, timeout=max(deadline_ms - mono_ms(), 0) / 1000)

    async def _fetch_layout(self) -> None:
        endpoint = self.router.choose_any((), mono_ms())
        ring = await self.channels.ring(endpoint, self._handshake_timeout_ms)
        if not isinstance(ring, AttemptFailure):
            self.update_layout(ring)

    async def close(self) -> None:
        """Cancel the background tasks and close the channels."""
        self._closing.set()
        for task in list(self._tasks):
            task.cancel()
        while self._tasks:
            await asyncio.wait(set(self._tasks))
        await self.channels.close()

    async def pause(self, wait_ms: int) -> None:
        """Sleep before a retry, but wake up early if the client is closed."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_ms / 1000):
                await self._closing.wait()

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a coroutine in a background task that is cancelled when the client is closed."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _open(self) -> None:
        """Handshake with all configured endpoints until the first one responds."""
        wait_ms = settings.BACKOFF_MS
        self._handshake_rejection = None
        for rounds in itertools.count(1):
            await self._open_at_any(self.router.configured)
            if self.clock.is_set and not self.clock.is_confirmed:
                # Only nodes whose clocks are out of sync have responded. A write with their time
                # could lose to an earlier write, so the client first tries the other members.
                await self._open_at_any(self.router.unconfirmed)
                self.is_open = self._mixed_clusters_error is None
            if self.is_open or self._mixed_clusters_error is not None:
                self.spawn(self._refresh_forever())
                return
            if self._is_login_rejected:
                return
            if self._settings.fail_fast and rounds == settings.FAIL_FAST_CONNECT_ROUNDS:
                return
            await asyncio.sleep(wait_ms / 1000)
            wait_ms = min(2 * wait_ms, settings.BACKOFF_MS_MAX)

    async def _open_at_any(self, endpoints: Sequence[str]) -> None:
        """Handshake with the endpoints until the client is open or all have been tried."""
        for handshake in asyncio.as_completed([self.spawn(self.handshake(e)) for e in endpoints]):
            await handshake
            if self.is_open or self._mixed_clusters_error is not None:
                return

    # --- handshakes --------------------------------------------------------------------------

    async def handshake(self, endpoint: str) -> None:
        """Handshake with a node, record its identity and clock, and fetch its layout if newer.

        A configured endpoint that belongs to another cluster is a configuration error only when the
        client first connects. Later it is treated as down, because a stopped node's address may
        have been reassigned.
        """
        sent_ms, was_open = mono_ms(), self.is_open
        response = await self.channels.handshake(endpoint, self._handshake_timeout_ms)
        if isinstance(response, AttemptFailure):
            self._last_failure = response.text
            if not response.cause.is_node_down:
                self._handshake_rejection = response
            if response.is_unauthenticated and was_open and endpoint in self.router.endpoints:
                self.router.mark_up(endpoint)  # Frequent probes would count as failed logins.
            else:
                self._mark_down(endpoint)
            return
        if not self._check_identity(endpoint, response):
            # A node that unsafe recovery removed is running again.
            is_removed_node = response.cluster_id in self._former_cluster_ids
            if endpoint in self.router.configured and not was_open and not is_removed_node:
                self._mixed_clusters_error = UsageError(self._last_failure)
                self.is_open = False
            self._mark_down(endpoint)
            return
        in_sync = not response.clock_out_of_sync
        self.clock.record_handshake(
            endpoint, response.wall_ms, response.hlc, sent_ms, mono_ms(), in_sync=in_sync
        )
        if not self.clock.is_confirmed:
            self._needs_clock_sync = True
            self._last_failure = f"{endpoint}: the node's clock is out of sync"
        self.router.identify(endpoint, response.node_id)
        if response.epoch > self.router.epoch:
            ring = await self.channels.ring(endpoint, self._handshake_timeout_ms)
            if not isinstance(ring, AttemptFailure):  # Without a layout, requests go to any node.
                self.update_layout(ring)
        self.router.mark_up(endpoint)
        self._close_dropped_endpoints()
        if self.clock.is_confirmed:
            self.is_open = self._mixed_clusters_error is None

    def _check_identity(self, endpoint: str, response: pb.HandshakeResponse) -> bool:
        """Return True if the handshake came from the expected node of this client's cluster.

        From the client's network, the address that a node advertises can lead to a different node.
        If the cluster got a new ID through unsafe recovery (a forced restart after losing its
        quorum), the client adopts that ID.
        """
        if not self.router.is_expected(endpoint, response.node_id):
            return False
        cluster_id = self.channels.cluster_id
        if not cluster_id or cluster_id in response.former_cluster_ids:
            cluster_id = self.channels.cluster_id = response.cluster_id
            self.router.ring = None  # The removed nodes may have had a higher epoch.
        if response.cluster_id == cluster_id:
            self._former_cluster_ids.update(dict.fromkeys(response.former_cluster_ids))
            return True
        self._last_failure = (
            f"endpoints: {endpoint} belongs to cluster {response.cluster_id:016x}, others to "
            f"{cluster_id:016x}; give the endpoints of one cluster"
        )
        return False

    # --- learned addresses -------------------------------------------------------------------

    def update_layout(self, ring: Any) -> None:
        """Route by a fetched cluster layout, and handshake with the new node addresses in it."""
        self.router.update_layout(ring)
        self._close_dropped_endpoints()
        self._start_probe(self.router.unconfirmed)

    def _close_dropped_endpoints(self) -> None:
        for endpoint in self.router.take_dropped():
            self.clock.remove_endpoint(endpoint)
            self.channels.close_endpoint(endpoint)

    def _start_probe(self, endpoints: Sequence[str], *, refetch_layout: bool = False) -> None:
        """Handshake with addresses that nodes advertise, in a background task.

        Do nothing while the previous such task is still running.
        """
        if not endpoints and not refetch_layout:
            return
        if self._probe_task is None or self._probe_task.done():
            self._probe_task = self.spawn(self._probe(endpoints, refetch_layout=refetch_layout))

    async def _probe(self, endpoints: Sequence[str], *, refetch_layout: bool) -> None:
        if refetch_layout:  # The layout may have addresses that were missing or have changed.
            await self._fetch_layout()
            endpoints = self.router.unconfirmed
        await self._handshake_all(endpoints)

    # --- background refresh ------------------------------------------------------------------

    def _on_endpoint_failure(self, endpoint: str) -> None:
        """Mark an endpoint as down, and probe it until it responds to a handshake."""
        self._mark_down(endpoint)
        self.clock.remove_endpoint(endpoint)
        self._wake_refresh.set()

    def _mark_down(self, endpoint: str) -> None:
        self.router.mark_down(endpoint)
        self.router.demote(endpoint)
        if endpoint not in self.router.configured:
            self.clock.remove_endpoint(endpoint)

    def observe_clock(self, hlc: int, now_ms: int) -> None:
        """Pass a response's timestamp to the clock, and resynchronize if it is far ahead."""
        if not self.clock.observe(hlc, now_ms):
            self._needs_clock_sync = True
            self._wake_refresh.set()

    async def refresh(self) -> None:
        """Handshake with a random sample of nodes to refresh the time and the layout."""
        endpoints = self.router.endpoints
        sample = self._random.sample(endpoints, min(len(endpoints), REFRESH_NODES_MAX))
        await self._handshake_all(sample)

    async def _handshake_all(self, endpoints: Sequence[str]) -> None:
        async with asyncio.TaskGroup() as group:
            for endpoint in endpoints:
                group.create_task(self.handshake(endpoint))

    async def _refresh_forever(self) -> None:
        probed_ms = refreshed_ms = mono_ms()
        while True:
            due_ms = refreshed_ms + self._settings.refresh_ms
            if self.router.down or self.router.lost or self._needs_clock_sync:
                due_ms = min(due_ms, probed_ms + self._settings.probe_ms)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(max(due_ms - mono_ms(), 0) / 1000):
                    await self._wake_refresh.wait()
            self._wake_refresh.clear()
            now_ms = mono_ms()
            if now_ms < due_ms:
                continue  # Woken early. Recompute the time of the next run.
            probed_ms = now_ms
            if self._needs_clock_sync or now_ms >= refreshed_ms + self._settings.refresh_ms:
                self._needs_clock_sync = False
                refreshed_ms = now_ms
                await self.refresh()
                self._start_probe((), refetch_layout=self.router.lacks_addresses)
            self._start_probe(self.router.unconfirmed if self.router.down else self.router.lost)
            await self._handshake_all(self.router.down)

    # --- reads without a routing key ----------------------------------------------------------

    async def read_from_any_node(self, call: Any, deadline_ms: int, attempt_timeout_ms: int) -> Any:
        """Run the read `call(endpoint, timeout_ms)` on any node, with retries.

        Raises:
            UsageError: A node rejected the request as invalid.
            RefusedError: No attempt succeeded before the deadline.
        """
        tried: tuple[str, ...] = ()
        await self.wait_open(deadline_ms)
        while True:
            now_ms = mono_ms()
            endpoint = self.router.choose_any(tried, now_ms)
            remaining_ms = max(retry.next_timeout_ms(deadline_ms - now_ms, attempt_timeout_ms), 1)
            try:
                async with asyncio.timeout(retry.overrun_delay_s(deadline_ms, now_ms)):
                    response = await call(endpoint, remaining_ms)
            except TimeoutError:
                raise retry.overrun_error(is_read=True) from None
            now_ms = mono_ms()
            if not isinstance(response, AttemptFailure):
                self.observe_clock(response.hlc, now_ms)
                return response
            tried = (*tried, endpoint)
            error = _read_error(response, tried)
            if isinstance(error, UsageError):
                raise error
            self.record_failure(endpoint, response, now_ms)
            has_untried = self.router.has_untried(tried, now_ms)
            wait_ms = self._random.randint(
                *retry.backoff_ms(len(tried), response.cause, has_untried=has_untried)
            )
            is_too_late = now_ms + wait_ms >= deadline_ms or self._closing.is_set()
            if is_too_late or not self.allows_retry(tried, response.cause):
                raise error
            await self.pause(wait_ms)

    def record_failure(self, endpoint: str, failure: AttemptFailure, now_ms: int) -> None:
        """Update the health of an endpoint after a failed attempt."""
        if failure.cause.is_node_down:
            self._on_endpoint_failure(endpoint)
        elif failure.cause in (FailureCause.REFUSED, FailureCause.BUSY, FailureCause.STAMP):
            self.router.mark_refused(endpoint, now_ms)
            self.router.demote(endpoint)
        elif failure.cause is FailureCause.SAME_STAMP:
            self.router.demote(endpoint)

    def allows_retry(self, tried: Sequence[str], cause: FailureCause) -> bool:
        """Return False if the client is `fail_fast` and has tried every endpoint that is up.

        Two retries are always allowed, because the node is working: resending a write whose
        timestamp was rejected, and fetching the result of an applied write from the only node that
        has it.
        """
        if not self._settings.fail_fast or cause in (
            FailureCause.STAMP,
            FailureCause.RESULT_ON_NODE,
        ):
            return True
        return not {*tried, *self.router.down}.issuperset(self.router.endpoints)


def _read_error(failure: AttemptFailure, tried: Sequence[str]) -> DynaKVError:
    error_type = UsageError if failure.cause is FailureCause.USAGE else RefusedError
    return failure.to_error(error_type, retry.describe_attempts(failure, len(tried), tried))
