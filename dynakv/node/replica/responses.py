"""Helpers that limit the size of responses and combine partial responses into one.

No message may carry more than `READ_RESPONSE_BYTES_MAX` bytes of values, unless it has only one
value. Keys that do not fit are left for another request.
"""

from collections.abc import Iterable
from itertools import accumulate
from typing import Final

from dynakv import limits
from dynakv.core.record import Record, make_digest
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ListResponse
from dynakv.node.messages.replica import KeyStatus, ReplicaReadResponse, ReplicaWriteResponse

NO_MEMORY_FOR_PAGE: Final = Failure(
    ErrorKind.EXHAUSTED,
    "overloaded: this node is reading too many large values at once. Retry the request.",
)


def value_bytes(records: list[Record]) -> int:
    """Return the total size of the records' values."""
    return sum([len(record.value or b"") for record in records])


def count_fitting(sizes: Iterable[int]) -> int:
    """Return how many leading values of these sizes fit into one message, but at least one."""
    return max(
        1, sum(size <= limits.coordinator.READ_RESPONSE_BYTES_MAX for size in accumulate(sizes))
    )


def make_page(records: list[Record], limit: int, end: bytes | None) -> ListResponse:
    """Return a page with the first records: at most `limit`, and no more than fit in a message.

    `end` is the cursor for the next page if all records fit.
    """
    count = limit
    if value_bytes(records) > limits.coordinator.READ_RESPONSE_BYTES_MAX:
        count = min(limit, count_fitting(len(record.value or b"") for record in records))
    if count < len(records):
        end = records[count - 1].key
    return ListResponse([0], records[:count], end)


def limit_response_size(
    response: ReplicaReadResponse, value_bytes_max: int = limits.coordinator.READ_RESPONSE_BYTES_MAX
) -> ReplicaReadResponse:
    """Limit the values in a read response to `READ_RESPONSE_BYTES_MAX` bytes in total.

    First, values larger than `value_bytes_max` are replaced by digests. Keys that still do not fit
    get the status RETRY. The first key is always included, so that a retry makes progress.
    """
    sizes = _sizes(response)
    if sum(sizes) <= value_bytes_max:
        return response
    if (
        value_bytes_max < limits.coordinator.READ_RESPONSE_BYTES_MAX
        and max(sizes) > value_bytes_max
    ):
        response = _with_digests(response, sizes, value_bytes_max)
        sizes = _sizes(response)
    if sum(sizes) <= limits.coordinator.READ_RESPONSE_BYTES_MAX:
        return response
    records = response.records
    statuses = list(response.statuses or [KeyStatus.OK] * len(records))
    bytes_left = limits.coordinator.READ_RESPONSE_BYTES_MAX - sizes[0]
    for i in range(1, len(records)):
        bytes_left -= sizes[i]
        if bytes_left < 0 and statuses[i] is KeyStatus.OK:
            statuses[i] = KeyStatus.RETRY
    kept = [r if o is not KeyStatus.RETRY else None for r, o in zip(records, statuses, strict=True)]
    return ReplicaReadResponse(statuses, kept, response.watermarks)


def mark_for_retry(positions: list[int], response: ReplicaReadResponse) -> ReplicaReadResponse:
    """Return the response with the status RETRY at the given positions."""
    if not positions:
        return response
    statuses = list(response.statuses or [KeyStatus.OK] * len(response.records))
    for position in positions:
        statuses[position] = KeyStatus.RETRY
    return ReplicaReadResponse(statuses, response.records, response.watermarks)


def _with_digests(
    response: ReplicaReadResponse, sizes: list[int], value_bytes_max: int
) -> ReplicaReadResponse:
    statuses = list(response.statuses or [KeyStatus.OK] * len(sizes))
    records = list(response.records)
    for i, size in enumerate(sizes):
        record = records[i]
        if size > value_bytes_max and record is not None:
            records[i], statuses[i] = make_digest(record), KeyStatus.DIGEST
    return ReplicaReadResponse(statuses, records, response.watermarks)


def _sizes(response: ReplicaReadResponse) -> list[int]:
    return [0 if r is None or r.value is None else len(r.value) for r in response.records]


def join_write_responses(parts: list[tuple[int, ReplicaWriteResponse]]) -> ReplicaWriteResponse:
    """Combine the results of a write that took several disk transactions into one response.

    `parts` holds the number of records and the response of each transaction, in order.
    """
    (_, first), *others = parts
    if not others:
        return first
    statuses = [o for count, part in parts for o in part.statuses or [KeyStatus.OK] * count]
    before = (
        None if first.previous is None else [r for _, part in parts for r in part.previous or ()]
    )
    return ReplicaWriteResponse(
        None if statuses.count(KeyStatus.OK) == len(statuses) else statuses, before
    )


def fill_in_disk_results(
    statuses: list[KeyStatus], disk_response: ReplicaWriteResponse
) -> ReplicaWriteResponse:
    """Combine the results of validating a write with the disk's response.

    `statuses` has one item for each record of the request. `disk_response` covers only the records
    whose status is OK, because the others were not sent to the disk.
    """
    written = [i for i, status in enumerate(statuses) if status is KeyStatus.OK]
    combined = list(statuses)
    for i, status in zip(written, disk_response.statuses or (), strict=False):
        combined[i] = status
    if disk_response.previous is None:
        return ReplicaWriteResponse(combined, None)
    before: list[Record | None] = [None] * len(statuses)
    for i, record in zip(written, disk_response.previous, strict=True):
        before[i] = record
    return ReplicaWriteResponse(combined, before)
