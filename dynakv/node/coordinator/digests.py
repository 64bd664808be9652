"""Digest reads: a quorum read gets each large value from only one replica.

The read requests full values from the first replica, and lets the others return a digest in place
of each large value (`core.record.make_digest`). A digest is resolved without further I/O if it
matches the record that the read already has, or is older than it. The full record is fetched only
from a replica whose digest shows something new. Cassandra's digest reads work the same way.
"""

from dynakv.core.record import Record, covers, make_digest
from dynakv.node.coordinator.read_repair import ReadResolver
from dynakv.node.messages.replica import KeyStatus, ReplicaReadResponse


def resolve_digests(
    entries: list[int], response: ReplicaReadResponse, resolver: ReadResolver
) -> tuple[ReplicaReadResponse, list[int], list[int]]:
    """Replace the digests in a response with records that the read already has, where possible.

    Args:
        entries: For each key in the response, its index among the keys of the whole read.
        response: A replica's response in which some keys have the status DIGEST.
        resolver: The merged responses that the read has received so far.

    Returns:
        The updated response, the positions of the digests that arrived before any other response
        for their key, and the positions of the digests whose records must be fetched. The keys in
        both lists keep the status DIGEST.
    """
    assert response.statuses is not None
    statuses, records, watermarks = (
        list(response.statuses),
        list(response.records),
        response.watermarks,
    )
    early: list[int] = []
    unknown: list[int] = []
    for position, i in enumerate(entries):
        if statuses[position] is not KeyStatus.DIGEST:
            continue
        if not resolver.response_counts[i]:
            early.append(position)
            continue
        digest, known = records[position], resolver.winners[i]
        same_watermark = resolver.watermarks[i] == (
            0 if watermarks is None else watermarks[position]
        )
        if digest is None or known is None:
            unknown.append(position)
        elif digest == make_digest(known):
            records[position], statuses[position] = known, KeyStatus.OK
        elif same_watermark and _is_superseded(digest, known):
            statuses[position] = KeyStatus.OK
        else:
            unknown.append(position)
    return ReplicaReadResponse(statuses, records, watermarks), early, unknown


def select_entries(
    entries: list[int], response: ReplicaReadResponse, positions: list[int]
) -> tuple[list[int], ReplicaReadResponse]:
    """Reduce a replica's read response to the keys at `positions` within that response.

    `entries` gives the index of each of the response's keys in the whole read. The result holds the
    selected indices and the reduced response.
    """
    statuses, watermarks = response.statuses, response.watermarks
    kept = None if statuses is None else [statuses[position] for position in positions]
    selected = ReplicaReadResponse(
        None if kept is None or kept.count(KeyStatus.OK) == len(kept) else kept,
        [response.records[position] for position in positions],
        None if watermarks is None else [watermarks[position] for position in positions],
    )
    return [entries[position] for position in positions], selected


def _is_superseded(digest: Record, known: Record) -> bool:
    """Return True if the record that a digest stands for would add nothing to `known`.

    The full record need not be fetched then, because the versions in the digest already show that
    its replica is stale. The value's version must be strictly older: with equal versions, the merge
    would compare the values themselves.
    """
    return (digest.value_time, digest.value_writer) < (
        known.value_time,
        known.value_writer,
    ) and covers(known, digest)
