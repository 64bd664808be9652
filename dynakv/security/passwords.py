"""Hashing and verification of passwords with argon2id (RFC 9106).

A hash takes tens of milliseconds, so one thread computes all of them, and the outcomes are cached.
Rate limits apply to a client host, or to a user name on that host. They never apply to a user as a
whole, because anybody could then lock that user out. The argon2 library is imported on first use.
"""

import asyncio
import hashlib
import hmac
import secrets
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from dynakv import limits
from dynakv.core.auth.model import Identity, LoginMethod
from dynakv.core.auth.rights import Policy
from dynakv.errors import ErrorKind, Failure, UsageError
from dynakv.security.credentials import LoginResult, PasswordCredentials
from dynakv.security.rate_limit import BoundedTable, RateLimiter

T = TypeVar("T")

_WRONG: Final = Failure(ErrorKind.UNAUTHENTICATED, "the user name or the password is wrong")
_TOO_MANY: Final = Failure(
    ErrorKind.EXHAUSTED,
    "nothing was done: there were too many login attempts. Retry in a few seconds",
)


class PasswordCost(NamedTuple):
    """The argon2id parameters for new hashes. A stored hash contains its own parameters."""

    memory_kib: int = limits.security.PASSWORD_MEMORY_KIB
    iterations: int = limits.security.PASSWORD_ITERATIONS


DEFAULT_COST: Final = PasswordCost()


def check_password_length(password: bytes) -> Failure | None:
    """Return a failure if a new password is too short or too long. It omits the actual length."""
    low, high = limits.security.PASSWORD_BYTES_MIN, limits.security.PASSWORD_BYTES_MAX
    if low <= len(password) <= high:
        return None
    return Failure(ErrorKind.INVALID, f"a password must have {low} to {high} bytes")


def hash_password(password: bytes, cost: PasswordCost = DEFAULT_COST) -> str:
    """Return the salted hash of a password in PHC format. This blocks for tens of milliseconds.

    Raises:
        UsageError: The password is too short or too long.
    """
    from argon2 import PasswordHasher

    if failure := check_password_length(password):
        raise failure.to_exception()
    return PasswordHasher(cost.iterations, cost.memory_kib, parallelism=1).hash(password)


def verify_password(password_hash: str, password: bytes) -> bool:
    """Return True if the hash is that of the password. This blocks for tens of milliseconds."""
    from argon2 import PasswordHasher
    from argon2.exceptions import VerificationError

    try:
        return PasswordHasher().verify(password_hash, password)
    except (VerificationError, ValueError):
        return False


def read_secret_file(path: Path) -> bytes:
    """Return the content of a file without trailing line breaks, as the clients do.

    Raises:
        UsageError: The file cannot be read.
    """
    try:
        return path.read_bytes().rstrip(b"\r\n")
    except OSError as error:
        raise UsageError(f"cannot read {path}: {error.strerror}") from None


class _AcceptedPassword(NamedTuple):
    digest: bytes
    password_hash: str
    identity: Identity


@dataclass(slots=True)
class _HostQueue:
    """The hashes that one host waits for. The lock lets hosts use the thread in turn."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    length: int = 0


class PasswordVerifier:
    """The password checks of one node. Use it only in the event loop."""

    def __init__(self, cost: PasswordCost) -> None:
        """Use `cost` for new hashes."""
        self._cost = cost
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="argon2")
        self._queues: dict[str, _HostQueue] = {}
        self._digest_key = secrets.token_bytes(32)  # The caches hold keyed digests, not passwords.
        # The keys are a host and a user name. A host that has not logged in therefore cannot test
        # guesses against the cache, which would be much faster than argon2.
        self._accepted: BoundedTable[tuple[str, str], _AcceptedPassword] = BoundedTable()
        # These two have the version of the users in their keys.
        self._rejected: BoundedTable[tuple[str, str, bytes, int], None] = BoundedTable()
        self._pending: dict[tuple[str, str, bytes, int], asyncio.Task[LoginResult]] = {}
        bounds = limits.security
        self._user_limit = RateLimiter(bounds.USER_FAILURES_BURST, bounds.USER_FAILURE_INTERVAL_MS)
        self._host_limit = RateLimiter(bounds.HOST_FAILURES_BURST, bounds.HOST_FAILURE_INTERVAL_MS)

    def verify(
        self, credentials: PasswordCredentials, host: str, policy: Policy, now_ms: int
    ) -> LoginResult | asyncio.Task[LoginResult]:
        """Check a password. Known and unknown users get the same responses after the same work.

        Args:
            credentials: The user name and the password.
            host: The client's host.
            policy: The current users. It must have a state.
            now_ms: A monotonic time.

        Returns:
            The outcome, or a task that callers with the same credentials share and must not cancel.
        """
        assert policy.state is not None
        name, password = credentials.user, credentials.password
        if max(len(name), len(password)) > limits.security.PASSWORD_BYTES_MAX:
            return _WRONG
        key = (host, name)
        # This also rejects the right password. Otherwise the limit would not slow down guessing.
        if not self._user_limit.allows(key, now_ms):
            return _TOO_MANY
        digest = hashlib.blake2s(password, key=self._digest_key).digest()
        accepted, user = self._accepted.get(key), policy.users.get(name)
        if (
            accepted is not None
            and user is not None
            and hmac.compare_digest(accepted.digest, digest)
            and accepted.password_hash == user.password_hash
            and accepted.identity.credentials_version == user.credentials_version
        ):
            return accepted.identity
        attempt = (host, name, digest, policy.state.version)
        # A client that repeats an outdated password is not guessing, so it is not limited.
        if attempt in self._rejected:
            return _WRONG
        if attempt not in self._pending:
            if not (self._host_limit.allows(host, now_ms) and self._has_room(host)):
                if accepted is not None:  # The cache has tested this guess.
                    self._user_limit.take(key, now_ms)
                return _TOO_MANY
            # The attempt counts as a failure until it succeeds, which limits parallel guesses too.
            self._user_limit.take(key, now_ms)
            self._host_limit.take(host, now_ms)
            task = asyncio.create_task(self._check(attempt, password, policy, self._enter(host)))
            self._pending[attempt] = task
        return self._pending[attempt]

    async def hash(self, password: bytes, requester: str) -> str | Failure:
        """Return the hash of a new password, or a failure if it is invalid or the queue is full.

        Only the requester's own queue counts, so that neither guesses nor other users can keep an
        admin from replacing a password.
        """
        if failure := check_password_length(password):
            return failure
        owner = f"user {requester}"  # No host has a space in its name.
        if self._is_full(owner):
            return Failure(ErrorKind.EXHAUSTED, "nothing was done: too many passwords are queued")
        queue = self._enter(owner)
        return await self._run(owner, queue, lambda: hash_password(password, self._cost))

    def close(self) -> None:
        """Cancel the waiting checks and stop the thread."""
        for task in self._pending.values():
            task.cancel()
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _has_room(self, host: str) -> bool:
        # The second half is kept for hosts that wait for nothing, so a few hosts cannot fill it.
        pending_max = limits.security.PENDING_PASSWORDS_MAX // (2 if host in self._queues else 1)
        return len(self._pending) < pending_max and not self._is_full(host)

    def _is_full(self, host: str) -> bool:
        queue = self._queues.get(host)
        return queue is not None and queue.length >= limits.security.PENDING_PASSWORDS_PER_HOST_MAX

    def _enter(self, host: str) -> _HostQueue:
        queue = self._queues.setdefault(host, _HostQueue())
        queue.length += 1
        return queue

    async def _run(self, host: str, queue: _HostQueue, work: Callable[[], T]) -> T:
        try:
            async with queue.lock:
                return await asyncio.get_running_loop().run_in_executor(self._thread, work)
        finally:
            queue.length -= 1
            if not queue.length:
                del self._queues[host]

    async def _check(
        self,
        attempt: tuple[str, str, bytes, int],
        password: bytes,
        policy: Policy,
        queue: _HostQueue,
    ) -> LoginResult:
        host, name, digest, _ = attempt
        user = policy.users.get(name)
        own_hash = "" if user is None else user.password_hash
        # Without a hash of its own, the name takes as long as a real user, whose result is ignored.
        other_hash = next((u.password_hash for u in policy.users.values() if u.password_hash), "")
        try:
            matches = await self._run(
                host, queue, lambda: verify_password(own_hash or other_hash, password)
            )
        finally:
            del self._pending[attempt]
        if user is None or not own_hash or not matches:
            self._rejected.put(attempt, None)
            return _WRONG
        self._user_limit.refund((host, name))
        self._host_limit.refund(host)
        identity = Identity(name, LoginMethod.PASSWORD, user.credentials_version)
        self._accepted.put((host, name), _AcceptedPassword(digest, own_hash, identity))
        return identity
