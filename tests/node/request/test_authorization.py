"""The authorization of client requests. `tests/api/grpc/access` tests it through a real node."""

from typing import get_args

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dynakv.core.auth.changes import ChangePassword, DropUser, InitializeAuth, ResetAdmin
from dynakv.core.auth.model import Grant, Permission, TokenKey
from dynakv.core.auth.rights import Rights
from dynakv.core.record import make_record
from dynakv.core.statemachine.commands import Delete, Put, Read, blind_delete, only_deletes_or_reads
from dynakv.core.topology.keyspace_changes import AlterKeyspace, CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import KeyspaceSettings
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    ClientRequest,
    CountRequest,
    CountResponse,
    DataRequest,
    ExecuteRequest,
    ExpireRequest,
    ExportRequest,
    GetRequest,
    ListRequest,
    ListResponse,
    PutRequest,
    ReplicateRequest,
    RestoreRequest,
)
from dynakv.node.request.authorization import Permit, authorize_request
from dynakv.node.request.count_progress import CountProgress
from tests.support.cluster import Cluster

LAYOUT = Cluster().layout
ADMIN = Rights("root", [Grant(Permission.ADMIN)])
OWNER = Rights("ann", [Grant(Permission.ADMIN, "a")])
# This user may write everything, and read only the keys that start with "r".
MIXED = Rights("bob", [Grant(Permission.WRITE, "a"), Grant(Permission.READ, "a", b"r")])


def is_allowed(rights: Rights, request: ClientRequest) -> bool:
    result = authorize_request(rights, request, LAYOUT)
    assert isinstance(result, Permit) or result.kind is ErrorKind.DENIED
    return isinstance(result, Permit)


def permit(rights: Rights, request: ClientRequest) -> Permit:
    result = authorize_request(rights, request, LAYOUT)
    assert not isinstance(result, Failure), result
    return result


def test_a_user_without_grants_may_make_no_request_even_without_keys() -> None:
    requests: list[DataRequest] = [
        PutRequest("a", [], []),
        GetRequest("a", []),
        ExpireRequest("a", []),
        ListRequest("a"),
        CountRequest("a"),
        ExportRequest("a", 1, 0),
        RestoreRequest("a", 1, []),
        ExecuteRequest("a", []),
        ReplicateRequest("a", b"k", b"v", 1),
    ]
    assert {type(request) for request in requests} == set(get_args(DataRequest))
    assert not any(is_allowed(Rights("eve", []), request) for request in requests)
    assert all(is_allowed(ADMIN, request) for request in requests)


@pytest.mark.parametrize(
    ("request_", "allowed"),
    [
        (PutRequest("a", [b"r", b"w"], [b"", b""], expiries_ms=[KEEP_EXPIRY, 0]), True),
        (PutRequest("a", [b"r", b"w"], [b"", b""], expiries_ms=[0, KEEP_EXPIRY]), False),
        (PutRequest("a", [b"w"], [None], previous=True, existence_only=True), False),
        (ExecuteRequest("a", [(Read(b"r"), Put(b"w", b""))]), True),
        (ExecuteRequest("a", [(Read(b"r"), Put(b"w", b""))], previous=True), False),
        (ExecuteRequest("a", [(Put(b"r", b""),), (Read(b"w"),)]), False),
    ],
)
def test_read_is_needed_for_exactly_the_keys_that_are_read(
    request_: ClientRequest, allowed: bool
) -> None:
    assert is_allowed(MIXED, request_) == allowed


@pytest.mark.parametrize(
    ("change", "allowed_users"),
    [
        (CreateKeyspace(KeyspaceSettings("a")), {"ann", "root"}),
        (CreateKeyspace(KeyspaceSettings("a", redis_db=3)), {"root"}),
        (CreateKeyspace(KeyspaceSettings("b")), {"root"}),
        (AlterKeyspace("a", redis_db=None), {"ann", "root"}),
        (AlterKeyspace("a", redis_db=0), {"root"}),
        (DropKeyspace("a"), {"ann", "root"}),
        (DropKeyspace("a", force=True), {"root"}),
        (DropUser("ann"), {"root"}),
        (ChangePassword("bob", "hash", 1), {"bob", "root"}),
        (ResetAdmin("hash"), set()),
        (InitializeAuth("hash", TokenKey("k", b"")), set()),
    ],
)
def test_layout_changes(change: ClientRequest, allowed_users: set[str]) -> None:
    assert {r.user for r in (ADMIN, OWNER, MIXED) if is_allowed(r, change)} == allowed_users


def test_request_ids_are_stable_for_a_user_and_differ_between_users() -> None:
    def client_ids(rights: Rights) -> list[int]:
        request = ExecuteRequest("a", [(Put(b"k", b""),)] * 4, [0, 7, 7, 8])
        mapped = permit(rights, request).request
        assert isinstance(mapped, ExecuteRequest)
        return mapped.clients or []

    none, first, again, other = client_ids(OWNER)
    assert (none, first) == (0, again)
    assert client_ids(OWNER) == [none, first, again, other]
    assert len({7, first, other, client_ids(MIXED)[1]}) == 4


def test_a_delete_does_not_reveal_whether_an_unreadable_key_existed() -> None:
    request = ExecuteRequest("a", [(Delete(b"r"), Delete(b"w"))])
    batch = (Delete(b"r"), blind_delete(b"w"))
    assert permit(MIXED, request).request == ExecuteRequest("a", [batch])
    assert only_deletes_or_reads(batch)  # A full disk must still accept it.


def serve_range(rights: Rights, request: ListRequest | CountRequest, stored: list[bytes]) -> object:
    """Authorize a request, and answer it as a node that stores these sorted keys would."""
    allowed = permit(rights, request)
    narrowed = allowed.request
    assert isinstance(narrowed, ListRequest | CountRequest)
    end = narrowed.end
    keys = [key for key in stored if narrowed.start <= key and (end is None or key < end)]
    if isinstance(narrowed, CountRequest):
        return allowed.filter(CountResponse([0], len(keys), [], None))
    keys = [key for key in keys if key > (narrowed.after or b"")]
    records = [make_record(key, b"", 0, 1, 1) for key in keys[:2]]
    return allowed.filter(ListResponse([0], records, keys[1] if len(keys) > 2 else None))


SHORT_KEYS = st.lists(st.sampled_from(b"\x00ab\xff"), min_size=1, max_size=3).map(bytes)


@example([b"a", b"b"], [b"a", b"b"], b"", None)  # The end of one range is a key of the next.
@given(
    st.sets(SHORT_KEYS, max_size=40).map(sorted),
    st.lists(SHORT_KEYS, min_size=1, max_size=4),
    st.just(b"") | SHORT_KEYS,
    st.none() | SHORT_KEYS,
)
def test_lists_and_counts_cover_exactly_the_permitted_keys(
    stored: list[bytes], prefixes: list[bytes], start: bytes, end: bytes | None
) -> None:
    rights = Rights("ann", [Grant(Permission.READ, "default", prefix) for prefix in prefixes])
    in_range = [key for key in stored if start <= key and (end is None or key < end)]
    permitted = [key for key in in_range if key.startswith(tuple(prefixes))]
    listed: list[bytes] = []
    after = None
    while True:
        request = ListRequest("default", start, end, after)
        page = serve_range(rights, request, stored)
        assert isinstance(page, ListResponse)
        assert page == serve_range(rights, request, permitted)  # Other keys have no influence.
        listed += [record.key for record in page.records]
        if (after := page.next) is None:
            break
    assert listed == permitted
    progress, count = CountProgress(), 0
    while not progress.is_complete:
        part = serve_range(rights, progress.next_request("default", start, end), stored)
        assert isinstance(part, CountResponse | ListResponse)
        count += progress.advance(part)
    assert count == len(permitted)
