"""Tests for listing a Raft keyspace in key order across all of its groups."""

import pytest

from dynakv.node.messages.client import ErrorResponse, ListRequest, ListResponse, PutRequest
from tests.support.raft_cluster import RaftNodes

KEYS = [b"key%03d" % i for i in range(100)]


def pages(nodes: RaftNodes, **options: object) -> list[list[bytes]]:
    found: list[list[bytes]] = []
    after = None
    while True:
        (page,) = nodes.request(ListRequest("default", after=after, **options), "n2")  # type: ignore[arg-type]
        assert isinstance(page, ListResponse)
        found.append([record.key for record in page.records])
        if page.next is None:
            return found
        after = page.next


def test_the_pages_contain_all_keys_in_order() -> None:
    nodes = RaftNodes()
    nodes.request(PutRequest("default", KEYS, [b"v"] * len(KEYS)))
    found = pages(nodes, limit=7)
    assert [key for page in found for key in page] == KEYS
    assert all(len(page) <= 7 for page in found)


@pytest.mark.slow
def test_large_values_from_many_groups_are_split_across_pages() -> None:
    nodes = RaftNodes()
    keys = list({nodes.group_of(key): key for key in KEYS}.values())
    assert len(keys) > 4
    for key in keys:
        nodes.put(key, bytes(1 << 20))
    found = pages(nodes)
    assert [key for page in found for key in page] == sorted(keys)
    assert max(map(len, found)) == 4


def test_a_range_can_be_listed_without_values() -> None:
    nodes = RaftNodes()
    nodes.request(PutRequest("default", KEYS, [b"v"] * len(KEYS)))
    (page,) = nodes.request(ListRequest("default", start=b"key010", end=b"key013", keys_only=True))
    assert isinstance(page, ListResponse)
    assert [(r.key, r.value) for r in page.records] == [(k, b"") for k in KEYS[10:13]]


def test_deleted_keys_are_not_listed() -> None:
    nodes = RaftNodes()
    nodes.request(PutRequest("default", KEYS[:4], [b"v"] * 4))
    nodes.put(KEYS[1], None)
    assert pages(nodes) == [[KEYS[0], KEYS[2], KEYS[3]]]


@pytest.mark.parametrize("limit", [1, 8])
def test_expired_keys_are_skipped_in_few_pages_without_hiding_live_ones(limit: int) -> None:
    nodes = RaftNodes()
    expiring = [b"key%04d" % i for i in range(1_000)]
    live = [b"key0500+", b"key0501+", b"z"]
    nodes.request(PutRequest("default", expiring, [b"v"] * 1_000, ttls_ms=[20] * 1_000))
    nodes.request(PutRequest("default", live, [b"v"] * 3))
    nodes.pass_ms(30)
    found = pages(nodes, limit=limit)
    assert [key for page in found for key in page] == live
    assert len(found) <= max(10 // limit, 1)


def test_a_list_fails_once_if_some_groups_are_unavailable() -> None:
    nodes = RaftNodes()
    nodes.unreachable.update(("n2", "n3"))
    call = nodes.submit(ListRequest("default"), "n1")
    nodes.pass_ms(2_500)
    (part,) = nodes.responses_to(call)
    assert isinstance(part, ErrorResponse)
