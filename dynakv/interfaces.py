"""The interfaces through which the APIs and the peer transport use a running node.

* `ClientHandler` is the data path: the gRPC, Redis and HTTP APIs submit client requests to it.
* `PeerHandler` is the peer path: the transport passes it the messages of other nodes.
* `AccessControl` authenticates and authorizes clients, and writes the audit log.
* `NodeAdmin` and `SnapshotManager` provide status and maintenance operations.

`server/driver.py` implements the first two, `security/access.py` implements `AccessControl`, and
`server/admin.py` implements `NodeAdmin`. The tests use fakes. All methods and callbacks run in the
driver's event loop, and none of them blocks.

An exception in a response callback is logged and does not stop the node. The caller of the API
would then wait forever, so a callback that can fail must end its request (`faults.isolate`).
"""

import asyncio
from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from typing import Protocol

from dynakv.core.auth.model import Permission
from dynakv.core.auth.rights import Rights
from dynakv.core.auth.stats import AccessStats
from dynakv.core.caller import Caller
from dynakv.core.gossip.reachability import MemberView
from dynakv.core.topology.layout import Layout
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ClientRequest, ClientResponse
from dynakv.node.messages.peer import Header, PeerRequest, PeerResponse
from dynakv.node.state.tasks import TaskStatus
from dynakv.node.status import RaftStatus, ServerStatus, SnapshotStatus, StoreStats
from dynakv.observability.snapshot import MetricsSnapshot
from dynakv.security.credentials import (
    CertificateCredentials,
    Credentials,
    IssuedToken,
    LoginResult,
)


class NodeView(Protocol):
    """Read-only access to a node's identity and to its view of the cluster."""

    def header(self) -> Header:
        """Return the header for an outgoing frame (one transmission of messages to a peer).

        It holds this node's identity, its clock and the epoch of its cluster metadata.
        """

    def layout(self) -> Layout:
        """Return the current layout: the cluster's members, keyspaces and replica placement."""

    def former_clusters(self) -> Collection[int]:
        """Return the IDs that this cluster had earlier.

        Each unsafe recovery (a forced restart after a permanent loss of quorum) assigns a new ID.
        """

    def is_clock_in_sync(self) -> bool:
        """Return True if a majority of the members agrees with this node's wall clock."""

    def may_have_old_layout(self) -> bool:
        """Return True if a newer layout exists, or the node has not reached a majority yet."""

    def member_views(self) -> dict[str, MemberView]:
        """Return what this node knows about each cluster member, such as its liveness, by node ID.

        The result includes this node.
        """


class AccessControl(Protocol):
    """Authentication, authorization and auditing for all APIs. See `security/access.py`.

    A `caller` must have its `source`. An `operation` is a short name for the audit log, such as the
    name of a method or command.
    """

    @property
    def audited_keyspaces(self) -> Container[str]:
        """The names of the keyspaces for which `audit_data` must be called."""

    def authenticate(
        self, credentials: Credentials, caller: Caller
    ) -> LoginResult | asyncio.Future[LoginResult]:
        """Check credentials, and audit the outcome.

        Returns:
            The identity or a failure. Its kind is UNAUTHENTICATED for wrong credentials, EXHAUSTED
            after too many attempts, and UNAVAILABLE if the node cannot check them now. The result
            is a future if a password must be hashed or an issuer's keys must be fetched. The API
            may cancel that future.
        """

    def authenticate_request(
        self, header: bytes | None, certificate: CertificateCredentials | None, caller: Caller
    ) -> LoginResult | asyncio.Future[LoginResult]:
        """Authenticate by the `authorization` header or, if there is none, by the certificate."""

    def rights_of(self, caller: Caller) -> Rights | Failure:
        """Return the caller's current rights, or the reason why it counts as not logged in."""

    def authorize(
        self,
        caller: Caller,
        operation: str,
        permission: Permission | None,
        keyspace: str | None = None,
        keys: Iterable[bytes] = (b"",),
    ) -> Failure | None:
        """Return and audit a failure unless the caller has a permission, as in `Rights.check`.

        A `permission` of None allows every user who is logged in.
        """

    def limit_change(self, caller: Caller, operation: str) -> Failure | None:
        """Count a permitted administrative change. Audit and return a failure if it is too many.

        Call this before each change that does not need `admin` on the cluster.
        """

    def audit_denial(
        self, caller: Caller, operation: str, failure: Failure, keyspace: str | None = None
    ) -> Failure:
        """Audit a denial that did not come from `authorize`, and return the failure for the client.

        That failure is retryable if the node may have missed a new grant.
        """

    def audit_change(
        self,
        caller: Caller,
        operation: str,
        details: Mapping[str, object] | None = None,
        failure: Failure | None = None,
    ) -> None:
        """Audit an administrative change and its outcome. `details` must contain no secret."""

    def audit_data(
        self, caller: Caller, operation: str, keyspace: str, keys: Sequence[bytes]
    ) -> None:
        """Audit a permitted access to keys of one of the `audited_keyspaces`."""

    def issue_token(self, caller: Caller, lifetime_ms: int = 0) -> IssuedToken | Failure:
        """Sign a token for the caller, and audit that.

        The token expires after `lifetime_ms`, after the configured lifetime, or together with the
        caller's own credentials, whichever is first. A `lifetime_ms` of 0 sets no limit of its own.
        """

    async def hash_password(self, password: bytes, requester: str = "") -> str | Failure:
        """Return the hash for `User.password_hash`, or a failure if the length is not allowed.

        `requester` is the user who sets the password. Each has a queue of its own.
        """

    def stats(self) -> AccessStats:
        """Return the counters for the node's metrics."""


class ClientHandler(NodeView, Protocol):
    """The data path, through which client requests enter the node."""

    @property
    def access(self) -> AccessControl | None:
        """The node's access control, or None if authentication is off."""

    def submit(
        self, message: ClientRequest, on_response: Callable[[ClientResponse], None], caller: Caller
    ) -> bool:
        """Queue a client request.

        If authentication is on, the request is first authorized with the caller's current rights
        (`node/request/authorization.py`). A denial is an `ErrorResponse` for all of its keys.

        Args:
            message: The request, which may contain many keys.
            on_response: Receives the response. It is called several times if the keys are answered
                in parts; each response lists the indexes of the request's keys that it answers.
            caller: The origin of the request, for statistics, logs and traces.

        Returns:
            False if admission control rejected the request. `on_response` is then never called.
        """

    def count_rejection(self, caller: Caller, error: ErrorKind) -> None:
        """Count a call that an API has answered with an error without submitting a request."""


class PeerHandler(NodeView, Protocol):
    """The peer path, through which messages from other nodes enter the node."""

    def submit_peer_request(
        self,
        sender: str,
        message: PeerRequest,
        on_response: Callable[[PeerResponse], None],
        timeout_ms: int = 0,
        trace_contexts: bytes = b"",
    ) -> bool:
        """Queue a request from a peer.

        Args:
            sender: Node ID of the peer.
            message: The request.
            on_response: Receives exactly one response.
            timeout_ms: A request that is queued for longer than this is answered with a failure
                and is not executed. 0 means no limit.
            trace_contexts: The traces that the request belongs to, as they arrived from the peer.

        Returns:
            False if the queue is full or the node is stopping. `on_response` is then never called.
        """

    def handle_header(self, header: Header) -> bool:
        """Process the header of a frame (one transmission of messages from a peer).

        Call this once per frame, before submitting the frame's messages.

        Returns:
            False if the sender is not a member of this cluster. The caller must then discard the
            whole frame.
        """

    def handle_response(self, call_id: int, response: PeerResponse) -> None:
        """Queue the response to the request that the node sent with `call_id`.

        The transport must call this exactly once for every request.
        """


class NodeHandle(ClientHandler, PeerHandler, Protocol):
    """A running node that accepts both client requests and messages from other nodes."""


class NodeAdmin(Protocol):
    """Status and maintenance operations of one node, as used by `dynakv-admin`."""

    def status(self) -> ServerStatus:
        """Return the node's status, uptime and queue lengths."""

    def metrics(self) -> MetricsSnapshot:
        """Return the values of all metrics. This also works if the storage engine has stopped."""

    def store_stats(self) -> StoreStats:
        """Return the store's disk usage. Raises StorageError if the storage engine has stopped."""

    def tasks(self) -> tuple[list[TaskStatus], bool]:
        """Return the node's background tasks, and True if background repair is paused."""

    def start_repair(self, keyspace_id: int | None, group: int | None) -> list[int]:
        """Start an anti-entropy repair with every peer and return the IDs of the new tasks.

        Args:
            keyspace_id: The keyspace to repair, or None for all keyspaces.
            group: The shard group (token range) to repair, or None for all groups.
        """

    def pause_repair(self, *, paused: bool) -> None:
        """Pause or resume background repair."""

    def accept_raft_data_loss(self, keyspace_id: int | None) -> int:
        """Restart the Raft groups in which the node lost data and that have too few voters left.

        Each restarts from its best remaining copy. Acknowledged writes may be missing afterwards.

        Args:
            keyspace_id: The keyspace, or None for all keyspaces and the meta group.

        Returns:
            The ID of the task that restarts the groups, or 0 if no replica is damaged.
        """

    def accept_data_loss(self, keyspace_id: int | None) -> int:
        """Stop waiting for lost data, and continue with the data that is left.

        Shard groups (token ranges) that reject reads while they wait for repair serve them again.
        Acknowledged writes may be missing afterwards.

        Args:
            keyspace_id: The keyspace, or None for all keyspaces.

        Returns:
            The number of affected shard groups.
        """

    def raft_status(self) -> list[RaftStatus]:
        """Return the status of the node's Raft groups, sorted by keyspace and group."""

    def take_leadership(self, keyspace_id: int, group: int) -> str:
        """Request the leadership of a Raft group for this node.

        Returns:
            The reason why that is not possible, or an empty string if it was requested.
        """

    def rebalance_leaders(self, keyspace_id: int | None) -> int:
        """Transfer leadership of the Raft groups whose preferred leader is another node.

        Args:
            keyspace_id: The keyspace, or None for all keyspaces.

        Returns:
            The number of groups for which a transfer was started.
        """


class SnapshotManager(Protocol):
    """The backup snapshots of one node. `storage/snapshot/service.py` implements this."""

    def begin(self, name: str) -> SnapshotStatus:
        """Start writing a snapshot in the background and return its initial status.

        Raises:
            UsageError: The name is invalid or already in use.
            RefusedError: A snapshot cannot be started now.
            StorageError: The snapshot directory cannot be used.
        """

    async def list_snapshots(self) -> list[SnapshotStatus]:
        """Return the status of all snapshots. Raises StorageError if they cannot be read."""

    async def delete(self, name: str) -> None:
        """Delete a snapshot.

        Raises:
            UsageError: The name does not refer to a snapshot that can be deleted.
            StorageError: The file could not be deleted.
        """
