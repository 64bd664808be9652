"""Each request of a batched operation receives its own entries, each exactly once."""

from typing import Any, cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ErrorResponse, GetResponse
from dynakv.node.messages.effects import SendResponse
from dynakv.node.request.response_router import ResponseRouter
from tests.support.cluster import Cluster


def router_of(counts: list[int]) -> tuple[ResponseRouter, list[SendResponse]]:
    context = Cluster(1).nodes["n1"].context
    router = ResponseRouter(context.runtime, context.metrics)
    for call, count in enumerate(counts):
        router.add(100 + call, count)
    context.runtime.effects.clear()
    return router, context.runtime.effects  # type: ignore[return-value]


def test_a_failure_reaches_every_request_with_its_own_entries() -> None:
    router, effects = router_of([2, 1, 3])
    router.fail_all(ErrorKind.UNKNOWN, "some reason")
    assert [(a.call_id, a.response.entries) for a in effects] == [  # type: ignore[attr-defined]
        (100, [0, 1]),
        (101, [0]),
        (102, [0, 1, 2]),
    ]
    assert all(isinstance(a.response, ErrorResponse) for a in effects)


def test_each_entry_maps_to_the_position_of_its_request() -> None:
    router, _ = router_of([2, 1, 3])
    assert [router.call_index(entry) for entry in range(6)] == [0, 0, 1, 2, 2, 2]


def test_failed_entries_are_counted() -> None:
    router, _ = router_of([2, 1])
    router.fail_all(ErrorKind.UNKNOWN, "some reason")
    assert router._metrics.failed_entries == 3


def test_a_request_without_affected_entries_gets_no_response() -> None:
    router, effects = router_of([2, 2, 2])
    router.respond([1, 4, 5], lambda request_entry, _: GetResponse(request_entry, []))
    assert [(a.call_id, a.response.entries) for a in effects] == [  # type: ignore[attr-defined]
        (100, [1]),
        (102, [0, 1]),
    ]


@given(
    st.lists(st.integers(1, 6), min_size=1, max_size=12).flatmap(
        lambda counts: st.tuples(
            st.just(counts),
            st.lists(st.integers(0, 3), min_size=sum(counts), max_size=sum(counts)),
        )
    )
)
@pytest.mark.slow
def test_every_entry_is_answered_once_to_its_request_for_any_partition(
    drawn: tuple[list[int], list[int]],
) -> None:
    counts, part_of = drawn
    owners = [
        (100 + call, request_entry)
        for call, count in enumerate(counts)
        for request_entry in range(count)
    ]
    router, effects = router_of(counts)
    assert router.count == len(owners)
    for part in range(4):
        entries = [i for i, chosen in enumerate(part_of) if chosen == part]
        # The response carries the operation's entries, so that the mapping can be checked.
        router.respond(
            entries,
            lambda request_entry, operation_entry: GetResponse(
                request_entry, list(cast(Any, operation_entry))
            ),
        )
    answered = []
    for effect in effects:
        assert isinstance(effect.response, GetResponse)
        for request_entry, operation_entry in zip(
            effect.response.entries, effect.response.records, strict=True
        ):
            assert owners[operation_entry] == (effect.call_id, request_entry)  # type: ignore[call-overload]
            answered.append((effect.call_id, request_entry))
    assert sorted(answered) == owners
