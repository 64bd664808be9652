"""`Client`, the blocking DynaKV client. See docs/how-to/clients.md for examples.

Each method passes its call to an `AsyncClient` that runs in a background thread
(`client/host/loop_thread.py`), and waits for the result.
"""

import builtins
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from functools import partial
from typing import Self

from dynakv import limits
from dynakv.client import settings
from dynakv.client.aio import AsyncClient
from dynakv.client.arguments import Duration, Key, Timeout
from dynakv.client.bulk import EntryIterator
from dynakv.client.host.loop_thread import LoopThread
from dynakv.client.keyspaces import Keyspaces
from dynakv.client.pipeline import Pipeline
from dynakv.client.results import AnyValue, CasResult, Entry, Ring, Stamp, WriteResult
from dynakv.client.security.credentials import Credentials
from dynakv.client.transaction import Transaction
from dynakv.core.topology.layout import DEFAULT_KEYSPACE, ConsistencyLevel


class Client:
    """A thread-safe client of one cluster. Close it, or use it in a `with` block."""

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        keyspace: str = DEFAULT_KEYSPACE,
        level: ConsistencyLevel | str | None = None,
        timeout: Timeout = settings.DEADLINE_MS / 1000,
        attempt_timeout: Timeout = limits.defaults.REQUEST_TIMEOUT_MS / 1000,
        coalesce: bool = True,
        learn_endpoints: bool = True,
        fail_fast: bool = False,
        request_id: str | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        """Create a client. It connects on its first call.

        Args:
            endpoints: Client addresses of nodes, as a list or as `host:port,host:port`. Default:
                DYNAKV_ENDPOINTS, or else 127.0.0.1:50051.
            keyspace: The default keyspace of all calls.
            level: The default consistency level. Default: the keyspace's.
            timeout: Seconds or a timedelta for a call and its retries, 1 ms to 60 s.
            attempt_timeout: Timeout of one attempt on one node, 1 ms to 60 s.
            coalesce: Batch concurrent calls into shared requests.
            learn_endpoints: Also use the addresses that the nodes advertise.
            fail_fast: Try only the given endpoints, in order and once each, instead of retrying
                until `timeout`. This suits command-line tools. The node then timestamps leaderless
                writes, so one with an unknown outcome is not retried.
            request_id: The ID under which nodes log all requests. Default: DYNAKV_REQUEST_ID.
            credentials: TLS files, and a password or token. Default: from the environment.

        Raises:
            UsageError: An argument is invalid.
        """
        self._client = AsyncClient(
            endpoints,
            keyspace=keyspace,
            level=level,
            timeout=timeout,
            attempt_timeout=attempt_timeout,
            coalesce=coalesce,
            learn_endpoints=learn_endpoints,
            fail_fast=fail_fast,
            request_id=request_id,
            credentials=credentials,
        )
        self._loop_thread = LoopThread(self._client, timeout)
        self._wait = self._loop_thread.wait
        self.keyspaces = Keyspaces(self._client.keyspaces, self._wait)

    def __enter__(self) -> Self:
        """Return the client. It connects on its first call."""
        return self

    def __exit__(self, *exc_info: object) -> None:
        """Close the client."""
        self.close()

    def close(self) -> None:
        """Close all connections. Calls in progress fail, and later calls raise UsageError."""
        self._loop_thread.close()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints in use, in the order in which a request without a key tries them."""
        return self._client.endpoints

    # --- one key -----------------------------------------------------------------------------

    def get(
        self,
        key: Key,
        *,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        max_age: Timeout | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> bytes | None:
        """Read the value of a key.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            level: "one", "quorum" or "all". Default: the client's, then the keyspace's.
            r: Number of replicas to read from. Overrides `level`.
            max_age: Accept data this many seconds old from any replica. Raft keyspaces only.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The value, or None if the key does not exist.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: The read failed. It is safe to retry.
        """
        call = self._client.get(
            key, level=level, r=r, max_age=max_age, keyspace=keyspace, timeout=timeout
        )
        return self._wait(call, timeout)

    def get_entry(
        self,
        key: Key,
        *,
        tombstone: bool = False,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        max_age: Timeout | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> Entry | None:
        """Read the value of a key together with its stamp (its version) and expiry.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            tombstone: For a deleted key, return an entry with the stamp of the delete and no value,
                as long as the cluster keeps its tombstone.
            level: "one", "quorum" or "all". Default: the client's, then the keyspace's.
            r: Number of replicas to read from. Overrides `level`.
            max_age: Accept data this many seconds old from any replica. Raft keyspaces only.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The entry, or None if the key does not exist.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: The read failed. It is safe to retry.
        """
        call = self._client.get_entry(
            key,
            tombstone=tombstone,
            level=level,
            r=r,
            max_age=max_age,
            keyspace=keyspace,
            timeout=timeout,
        )
        return self._wait(call, timeout)

    def exists(
        self,
        key: Key,
        *,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        max_age: Timeout | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> bool:
        """Check whether a key exists. This costs as much as reading its value.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            level: "one", "quorum" or "all". Default: the client's, then the keyspace's.
            r: Number of replicas to read from. Overrides `level`.
            max_age: Accept data this many seconds old from any replica. Raft keyspaces only.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            True if the key exists.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: The read failed. It is safe to retry.
        """
        call = self._client.exists(
            key, level=level, r=r, max_age=max_age, keyspace=keyspace, timeout=timeout
        )
        return self._wait(call, timeout)

    def ttl(
        self,
        key: Key,
        *,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        max_age: Timeout | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> float | None:
        """Read the time until a key expires. This costs as much as reading its value.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            level: "one", "quorum" or "all". Default: the client's, then the keyspace's.
            r: Number of replicas to read from. Overrides `level`.
            max_age: Accept data this many seconds old from any replica. Raft keyspaces only.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            Seconds by the cluster's clock, `math.inf` if the key has no expiry, or None if the key
            does not exist.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: The read failed. It is safe to retry.
        """
        call = self._client.ttl(
            key, level=level, r=r, max_age=max_age, keyspace=keyspace, timeout=timeout
        )
        return self._wait(call, timeout)

    def put(
        self,
        key: Key,
        value: bytes | str,
        *,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        previous: bool = False,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> WriteResult:
        """Write a value and wait until enough replicas have it on disk.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            value: Up to 1 MiB, unless the cluster sets another limit.
            ttl: Seconds or a timedelta, 1 ms to 100 years. Default: the keyspace's TTL.
            expires_at: Absolute expiry with a time zone, instead of `ttl`.
            keep_ttl: Keep the key's current expiry, instead of `ttl` or `expires_at`.
            level: "one", "quorum" or "all". Default: the client's, then the keyspace's.
            w: Number of replicas to wait for. Overrides `level`.
            previous: Also return the previous entry. Atomic only in Raft keyspaces.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The stamp (version) of the write, and the previous entry if it was requested.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: Nothing was written. It is safe to retry.
            UnknownOutcomeError: The write may or may not have been applied.
        """
        call = self._client.put(
            key,
            value,
            ttl=ttl,
            expires_at=expires_at,
            keep_ttl=keep_ttl,
            level=level,
            w=w,
            previous=previous,
            keyspace=keyspace,
            timeout=timeout,
        )
        return self._wait(call, timeout)

    def delete(
        self,
        key: Key,
        *,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        previous: bool = False,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> WriteResult:
        """Delete a key. It is not an error if the key does not exist.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            level: "one", "quorum" or "all". Default: the client's, then the keyspace's.
            w: Number of replicas to wait for. Overrides `level`.
            previous: Also return the previous entry. Atomic only in Raft keyspaces.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The stamp (version) of the delete, and the previous entry if it was requested.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: Nothing was written. It is safe to retry.
            UnknownOutcomeError: The write may or may not have been applied.
        """
        call = self._client.delete(
            key, level=level, w=w, previous=previous, keyspace=keyspace, timeout=timeout
        )
        return self._wait(call, timeout)

    def expire(
        self,
        key: Key,
        ttl: Duration | None = None,
        *,
        expires_at: datetime | None = None,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> bool:
        """Set the expiry of an existing key. Give either `ttl` or `expires_at`.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            ttl: Seconds or a timedelta, 1 ms to 100 years.
            expires_at: Absolute expiry with a time zone, instead of `ttl`.
            level: "one", "quorum" or "all". Default: the client's, then the keyspace's.
            w: Number of replicas to wait for. Overrides `level`.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            True if the expiry was set, False if the key does not exist.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: Nothing was written. It is safe to retry.
            UnknownOutcomeError: The write may or may not have been applied.
        """
        call = self._client.expire(
            key,
            ttl,
            expires_at=expires_at,
            level=level,
            w=w,
            keyspace=keyspace,
            timeout=timeout,
        )
        return self._wait(call, timeout)

    def persist(
        self,
        key: Key,
        *,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> bool:
        """Remove the expiry of an existing key.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            level: "one", "quorum" or "all". Default: the client's, then the keyspace's.
            w: Number of replicas to wait for. Overrides `level`.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            False if the key does not exist or, in a Raft keyspace, had no expiry. Otherwise True.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: Nothing was written. It is safe to retry.
            UnknownOutcomeError: The write may or may not have been applied.
        """
        call = self._client.persist(key, level=level, w=w, keyspace=keyspace, timeout=timeout)
        return self._wait(call, timeout)

    # --- atomic operations (Raft keyspaces only) ---------------------------------------------

    def append(
        self,
        key: Key,
        suffix: bytes | str,
        *,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> int:
        """Atomically append to a value. An absent key counts as empty.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            suffix: The bytes to append. A str is encoded as UTF-8.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The new length of the value in bytes.

        Raises:
            UsageError: The request is invalid, or the keyspace is not in Raft mode.
            RefusedError: Nothing was written. It is safe to retry.
            UnknownOutcomeError: The write may or may not have been applied.
        """
        call = self._client.append(key, suffix, keyspace=keyspace, timeout=timeout)
        return self._wait(call, timeout)

    def increment(
        self,
        key: Key,
        amount: int = 1,
        *,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> int:
        """Atomically add to a value that is a decimal integer. An absent key counts as 0.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            amount: A signed 64-bit integer.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The new number.

        Raises:
            UsageError: The keyspace is not in Raft mode, or the old or new value is not an int64.
            RefusedError: Nothing was written. It is safe to retry.
            UnknownOutcomeError: The write may or may not have been applied.
        """
        call = self._client.increment(key, amount, keyspace=keyspace, timeout=timeout)
        return self._wait(call, timeout)

    def compare_and_set(
        self,
        key: Key,
        expected: bytes | str | Stamp | AnyValue | None,
        value: bytes | str | None,
        *,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> CasResult:
        """Atomically write or delete a key if it is in the expected state.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            expected: A value, a stamp (version), `ANY_VALUE` (the key exists) or None (absent).
            value: The new value, or None to delete the key.
            ttl: Seconds or a timedelta, 1 ms to 100 years. Default: the keyspace's TTL.
            expires_at: Absolute expiry with a time zone, instead of `ttl`.
            keep_ttl: Keep the key's current expiry, instead of `ttl` or `expires_at`.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            A result that is truthy if the write was applied, and holds the entry that was found.

        Raises:
            UsageError: The request is invalid, or the keyspace is not in Raft mode.
            RefusedError: Nothing was written. It is safe to retry.
            UnknownOutcomeError: The write may or may not have been applied.
        """
        call = self._client.compare_and_set(
            key,
            expected,
            value,
            ttl=ttl,
            expires_at=expires_at,
            keep_ttl=keep_ttl,
            keyspace=keyspace,
            timeout=timeout,
        )
        return self._wait(call, timeout)

    def put_if_absent(
        self,
        key: Key,
        value: bytes | str,
        *,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> CasResult:
        """Atomically write a key if it does not exist.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            value: Up to 1 MiB, unless the cluster sets another limit.
            ttl: Seconds or a timedelta, 1 ms to 100 years. Default: the keyspace's TTL.
            expires_at: Absolute expiry with a time zone, instead of `ttl`.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            A result that is truthy if the write was applied, and holds the entry that was found.

        Raises:
            UsageError: The request is invalid, or the keyspace is not in Raft mode.
            RefusedError: Nothing was written. It is safe to retry.
            UnknownOutcomeError: The write may or may not have been applied.
        """
        call = self._client.put_if_absent(
            key, value, ttl=ttl, expires_at=expires_at, keyspace=keyspace, timeout=timeout
        )
        return self._wait(call, timeout)

    def get_and_delete(
        self, key: Key, *, keyspace: str | None = None, timeout: Timeout | None = None
    ) -> bytes | None:
        """Atomically delete a key and return its value.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The deleted value, or None if the key did not exist.

        Raises:
            UsageError: The request is invalid, or the keyspace is not in Raft mode.
            RefusedError: Nothing was written. It is safe to retry.
            UnknownOutcomeError: The write may or may not have been applied.
        """
        call = self._client.get_and_delete(key, keyspace=keyspace, timeout=timeout)
        return self._wait(call, timeout)

    def transaction(
        self, *, keyspace: str | None = None, timeout: Timeout | None = None
    ) -> Transaction:
        """Create a transaction: an atomic batch on the keys of one shard group (token range).

        Args:
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            An empty transaction, which commits on `execute` or when its `with` block ends.

        Raises:
            UsageError: An argument is invalid.
        """
        transaction = self._client.transaction(keyspace=keyspace, timeout=timeout)
        return Transaction(transaction, partial(self._wait, timeout=timeout))

    # --- many keys ---------------------------------------------------------------------------

    def get_many(
        self,
        keys: Iterable[Key],
        *,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        max_age: Timeout | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> builtins.list[bytes | None]:
        """Read many keys. Each key is read independently, so the result is not a snapshot.

        Args:
            keys: Keys of 1 to 4,096 bytes each. A str is encoded as UTF-8.
            level: "one", "quorum" or "all". Default: the client's, then the keyspace's.
            r: Number of replicas to read from. Overrides `level`.
            max_age: Accept data this many seconds old from any replica. Raft keyspaces only.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The values in the order of the keys, with None for each absent key.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: No node could be reached, so nothing was sent.
            BatchError: Some keys failed. It holds the result or error of every key.
        """
        call = self._client.get_many(
            keys, level=level, r=r, max_age=max_age, keyspace=keyspace, timeout=timeout
        )
        return self._wait(call, timeout)

    def put_many(
        self,
        items: Mapping[str, bytes | str]
        | Mapping[bytes, bytes | str]
        | Mapping[Key, bytes | str]
        | Iterable[tuple[Key, bytes | str]],
        *,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> builtins.list[WriteResult]:
        """Write many keys. Each write is independent, so some may fail while others succeed.

        Args:
            items: A mapping or pairs of key and value. For a repeated key, the last value wins.
            ttl: Seconds or a timedelta, 1 ms to 100 years. Default: the keyspace's TTL.
            expires_at: Absolute expiry with a time zone, instead of `ttl`.
            keep_ttl: Keep the key's current expiry, instead of `ttl` or `expires_at`.
            level: "one", "quorum" or "all". Default: the client's, then the keyspace's.
            w: Number of replicas to wait for. Overrides `level`.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            One result per item, in order, with the stamp (version) of its write.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: No node could be reached, so nothing was sent.
            BatchError: Some keys failed. It holds the result or error of every key.
        """
        call = self._client.put_many(
            items,
            ttl=ttl,
            expires_at=expires_at,
            keep_ttl=keep_ttl,
            level=level,
            w=w,
            keyspace=keyspace,
            timeout=timeout,
        )
        return self._wait(call, timeout)

    def delete_many(
        self,
        keys: Iterable[Key],
        *,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> builtins.list[WriteResult]:
        """Delete many keys. Each delete is independent, so some may fail while others succeed.

        Args:
            keys: Keys of 1 to 4,096 bytes each. A str is encoded as UTF-8.
            level: "one", "quorum" or "all". Default: the client's, then the keyspace's.
            w: Number of replicas to wait for. Overrides `level`.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            One result per key, in order, with the stamp (version) of its delete.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: No node could be reached, so nothing was sent.
            BatchError: Some keys failed. It holds the result or error of every key.
        """
        call = self._client.delete_many(keys, level=level, w=w, keyspace=keyspace, timeout=timeout)
        return self._wait(call, timeout)

    def pipeline(
        self,
        *,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> Pipeline:
        """Create a pipeline: up to 1,000 operations that run in order, but not atomically.

        Args:
            level: "one", "quorum" or "all". Default: the client's, then the keyspace's.
            r: Number of replicas to read from. Overrides `level`.
            w: Number of replicas to wait for. Overrides `level`.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            An empty pipeline, which runs on `execute` or when its `with` block ends.

        Raises:
            UsageError: An argument is invalid.
        """
        pipeline = self._client.pipeline(level=level, r=r, w=w, keyspace=keyspace, timeout=timeout)
        return Pipeline(pipeline, partial(self._wait, timeout=timeout))

    # --- ranges ------------------------------------------------------------------------------

    def list(
        self,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        keys_only: bool = False,
        page_keys: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> Iterator[Entry]:
        """Iterate over a range of keys in byte order. The listing is not a snapshot.

        Args:
            prefix: Only keys with this prefix. Cannot be combined with `start` or `end`.
            start: The first key, inclusive. Default: the start of the keyspace.
            end: The end of the range, exclusive. Default: the end of the keyspace.
            keys_only: Do not fetch the values; `Entry.value` is then None.
            page_keys: Maximum number of keys per request, 1 to 1,000.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta for each page. Default: the client's.

        Returns:
            An iterator of entries, which fetches one page at a time.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: A page could not be read. Advancing the iterator again retries it.
        """
        entries = self._client.list(
            prefix=prefix,
            start=start,
            end=end,
            keys_only=keys_only,
            page_keys=page_keys,
            keyspace=keyspace,
            timeout=timeout,
        )
        return EntryIterator(entries, partial(self._wait, timeout=timeout))

    def count(
        self,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> int:
        """Count the keys in a range on the servers. The count is not a snapshot.

        Args:
            prefix: Only keys with this prefix. Cannot be combined with `start` or `end`.
            start: The first key, inclusive. Default: the start of the keyspace.
            end: The end of the range, exclusive. Default: the end of the keyspace.
            keyspace: Default: the client's keyspace.
            timeout: Seconds or a timedelta for each request of the count. Default: the client's.

        Returns:
            The number of keys.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: The read failed. It is safe to retry.
        """
        call = self._client.count(
            prefix=prefix, start=start, end=end, keyspace=keyspace, timeout=timeout
        )
        return self._wait(call, timeout)

    # --- the cluster -------------------------------------------------------------------------

    def ring(self, *, timeout: Timeout | None = None) -> Ring:
        """Fetch the cluster's members, keyspaces and replica placement from one of its nodes.

        Args:
            timeout: Seconds or a timedelta, including retries. Default: the client's.

        Returns:
            The nodes, the keyspaces and the replicas of every shard group.

        Raises:
            UsageError: The request is invalid. Do not retry.
            RefusedError: The read failed. It is safe to retry.
        """
        return self._wait(self._client.ring(timeout=timeout), timeout)
