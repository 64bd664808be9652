"""Transactions: atomic batches of operations in a Raft keyspace.

All keys of a transaction must be in one shard group (token range), because each shard group is a
separate Raft group. A transaction is not interactive. The client collects its operations and sends
them as one Raft log entry, which the group applies completely or not at all. The base classes are
in `client/pipeline.py`.
"""

from collections.abc import Callable
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from dynakv.client import arguments, codec
from dynakv.client.arguments import Duration, Key
from dynakv.client.pipeline import AsyncBatchBase, BatchBase, DeferredBatch, PendingResult
from dynakv.client.results import AnyValue, Entry, Stamp, WriteResult
from dynakv.client.submitter import Submitter, is_live, live_entry, seconds_left
from dynakv.v1 import kvstore_pb2 as pb


class TransactionBase(DeferredBatch):
    """The methods that add operations to a transaction, shared by both clients."""

    NAME = "transaction"

    def __init__(
        self, submitter: Submitter, keyspace: str, timeout: float | timedelta | None
    ) -> None:
        """Create an empty transaction that is sent to the cluster through `submitter`."""
        super().__init__()
        self._submitter = submitter
        self._keyspace = keyspace
        self._timeout = timeout
        self._operations: list[pb.Operation] = []
        self._decoders: list[Callable[[pb.OperationResult], Any]] = []

    def constructor_arguments(self) -> tuple[Submitter, str, float | timedelta | None]:
        """Return the constructor arguments, from which `Client` builds its own transaction."""
        return self._submitter, self._keyspace, self._timeout

    def get(self, key: Key) -> PendingResult[bytes | None]:
        """Add a read of a key's value.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.

        Returns:
            A pending result: the value, or None if the key does not exist.

        Raises:
            UsageError: An argument is invalid, or the transaction is full or has already run.
        """
        return self._add(key, pb.Operation(read=pb.ReadOperation()), codec.decode_value)

    def get_entry(self, key: Key) -> PendingResult[Entry | None]:
        """Add a read of a key's value, stamp (version) and expiry.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.

        Returns:
            A pending result: the entry, or None if the key does not exist.

        Raises:
            UsageError: An argument is invalid, or the transaction is full or has already run.
        """
        return self._add_read(key, live_entry)

    def exists(self, key: Key) -> PendingResult[bool]:
        """Add a read of whether a key exists.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.

        Returns:
            A pending result: True if the key exists.

        Raises:
            UsageError: An argument is invalid, or the transaction is full or has already run.
        """
        return self._add_read(key, is_live)

    def ttl(self, key: Key) -> PendingResult[float | None]:
        """Add a read of the time until a key expires.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.

        Returns:
            A pending result: seconds, `math.inf` if the key has no expiry, or None if the key does
            not exist.

        Raises:
            UsageError: An argument is invalid, or the transaction is full or has already run.
        """
        return self._add_read(key, partial(seconds_left, self._submitter.dispatcher))

    def check(self, key: Key, expected: bytes | str | Stamp | AnyValue | None) -> None:
        """Add a condition. If it does not hold, the whole transaction fails with ConditionError.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            expected: A value, a stamp (version), `ANY_VALUE` (the key exists) or None (absent).

        Raises:
            UsageError: An argument is invalid, or the transaction is full or has already run.
        """
        condition = codec.encode_condition(arguments.expected(expected))
        operation = pb.Operation(read=pb.ReadOperation(), condition=condition)
        self._add(key, operation, codec.decode_check)

    def put(
        self,
        key: Key,
        value: bytes | str,
        *,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
    ) -> PendingResult[WriteResult]:
        """Add a write of a value.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            value: Up to 1 MiB, unless the cluster sets another limit.
            ttl: Seconds or a timedelta, 1 ms to 100 years. Default: the keyspace's TTL.
            expires_at: Absolute expiry with a time zone, instead of `ttl`.
            keep_ttl: Keep the key's current expiry, instead of `ttl` or `expires_at`.

        Returns:
            A pending result: the stamp (version) of the write and the previous entry.

        Raises:
            UsageError: An argument is invalid, or the transaction is full or has already run.
        """
        ttl_ms, expires_at_ms = arguments.expiry(ttl, expires_at, keep_ttl=keep_ttl)
        put = pb.PutOperation(
            value=arguments.value(value),
            ttl_ms=ttl_ms,
            expires_at_ms=expires_at_ms,
            keep_ttl=keep_ttl,
        )
        decode = partial(codec.decode_write, arguments.key(key), previous=True)
        return self._add(key, pb.Operation(put=put), decode)

    def delete(self, key: Key) -> PendingResult[WriteResult]:
        """Add a delete of a key.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.

        Returns:
            A pending result: the stamp (version) of the delete and the previous entry.

        Raises:
            UsageError: An argument is invalid, or the transaction is full or has already run.
        """
        decode = partial(codec.decode_write, arguments.key(key), previous=True)
        return self._add(key, pb.Operation(delete=pb.DeleteOperation()), decode)

    def append(self, key: Key, suffix: bytes | str) -> PendingResult[int]:
        """Add an append to a value. An absent key counts as empty.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            suffix: The bytes to append. A str is encoded as UTF-8.

        Returns:
            A pending result: the new length of the value in bytes.

        Raises:
            UsageError: An argument is invalid, or the transaction is full or has already run.
        """
        operation = pb.Operation(append=arguments.value(suffix, "suffix"))
        return self._add(key, operation, codec.decode_number)

    def increment(self, key: Key, amount: int = 1) -> PendingResult[int]:
        """Add an increment of a decimal integer. An absent key counts as 0.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            amount: A signed 64-bit integer.

        Returns:
            A pending result: the new number.

        Raises:
            UsageError: An argument is invalid, or the transaction is full or has already run.
        """
        operation = pb.Operation(increment=arguments.amount(amount))
        return self._add(key, operation, codec.decode_number)

    def expire(
        self, key: Key, ttl: Duration | None = None, *, expires_at: datetime | None = None
    ) -> PendingResult[bool]:
        """Add an operation that sets the expiry of a key. Give either `ttl` or `expires_at`.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            ttl: Seconds or a timedelta, 1 ms to 100 years.
            expires_at: Absolute expiry with a time zone, instead of `ttl`.

        Returns:
            A pending result: True if the expiry was set, False if the key does not exist.

        Raises:
            UsageError: An argument is invalid, or the transaction is full or has already run.
        """
        ttl_ms, expires_at_ms = arguments.required_expiry(ttl, expires_at)
        expire = pb.ExpireOperation(ttl_ms=ttl_ms, expires_at_ms=expires_at_ms)
        return self._add(key, pb.Operation(expire=expire), codec.decode_applied)

    def persist(self, key: Key) -> PendingResult[bool]:
        """Add an operation that removes the expiry of a key.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.

        Returns:
            A pending result: False if the key does not exist or, in a Raft keyspace, had no expiry.

        Raises:
            UsageError: An argument is invalid, or the transaction is full or has already run.
        """
        return self._add(key, pb.Operation(expire=pb.ExpireOperation()), codec.decode_applied)

    def _add_read(self, key: Key, convert: Callable[[Entry | None], Any]) -> PendingResult[Any]:
        raw = arguments.key(key)
        read = pb.Operation(read=pb.ReadOperation())
        return self._add(raw, read, lambda result: convert(codec.decode_entry(raw, result)))

    def _add(
        self, key: Key, operation: pb.Operation, decode: Callable[[pb.OperationResult], Any]
    ) -> PendingResult[Any]:
        operation.key = arguments.key(key)
        payloads = (operation.put.value, operation.append, operation.condition.value)
        # The node counts the same fields against its size limit.
        pending = self._add_result(sum(map(len, payloads)))
        self._operations.append(operation)
        self._decoders.append(decode)
        return pending

    async def _send_operations(self) -> list[Any]:
        keys = [operation.key for operation in self._operations]
        decode = codec.transaction_decoder(keys, self._decoders)
        results: list[Any] = await self._submitter.execute(
            self._operations, decode, self._keyspace, self._timeout, previous=True
        )
        return results


class AsyncTransaction(AsyncBatchBase, TransactionBase):
    """A transaction from `AsyncClient.transaction`. It commits when its `async with` block ends."""

    async def execute(self) -> list[Any]:
        """Commit the transaction. A transaction can be executed only once.

        All keys must be in one shard group (token range). To ensure that, use a keyspace with hash
        tags and give all keys the same `{tag}`.

        Returns:
            The results, in the order in which the operations were added. A check's result is None.

        Raises:
            ConditionError: A check failed, and nothing was written.
            UsageError: The transaction is invalid, spans shard groups or has already run, or the
                keyspace is not in Raft mode.
            RefusedError: Nothing was written. It is safe to retry with a new transaction.
            UnknownOutcomeError: The transaction may or may not have been committed.
        """
        return await self._run()


class Transaction(BatchBase, TransactionBase):
    """A transaction from `Client.transaction`. It commits when its `with` block ends."""

    def __init__(self, template: AsyncTransaction, wait: Callable[[Any], Any]) -> None:
        """Copy the settings of `template`. `wait` runs a coroutine in the client's event loop."""
        super().__init__(*template.constructor_arguments())
        self._wait = wait

    def execute(self) -> list[Any]:
        """Commit the transaction. A transaction can be executed only once.

        All keys must be in one shard group (token range). To ensure that, use a keyspace with hash
        tags and give all keys the same `{tag}`.

        Returns:
            The results, in the order in which the operations were added. A check's result is None.

        Raises:
            ConditionError: A check failed, and nothing was written.
            UsageError: The transaction is invalid, spans shard groups or has already run, or the
                keyspace is not in Raft mode.
            RefusedError: Nothing was written. It is safe to retry with a new transaction.
            UnknownOutcomeError: The transaction may or may not have been committed.
        """
        results: list[Any] = self._wait(self._run())
        return results
