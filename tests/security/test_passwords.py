"""Logins with a password: the cache, the rate limits, and the treatment of unknown users."""

import asyncio
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from dynakv import limits
from dynakv.client.security.credentials import read_secret
from dynakv.core.auth.model import Identity, User
from dynakv.errors import ErrorKind, Failure
from dynakv.security import passwords
from dynakv.security.credentials import CertificateCredentials, PasswordCredentials
from dynakv.security.rate_limit import BoundedTable, host_of
from tests.support.access import PASSWORD, AccessRig, caller_at, cheap_hash
from tests.support.processes import async_test

ANN = PasswordCredentials("ann", PASSWORD)
BOB = PasswordCredentials("bob", PASSWORD)
WRONG = ErrorKind.UNAUTHENTICATED
LIMITED = ErrorKind.EXHAUSTED
BURST = limits.security.USER_FAILURES_BURST


class HashSpy:
    """A record of the argon2 verifications. They wait while `may_run` is clear."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.calls: list[tuple[str, bytes]] = []
        self.may_run = threading.Event()
        self.may_run.set()
        verify = passwords.verify_password

        def spy(password_hash: str, password: bytes) -> bool:
            assert threading.current_thread() is not threading.main_thread()
            assert self.may_run.wait(60)
            self.calls.append((password_hash, password))
            return verify(password_hash, password)

        monkeypatch.setattr(passwords, "verify_password", spy)


@pytest.fixture
def spy(monkeypatch: pytest.MonkeyPatch) -> HashSpy:
    return HashSpy(monkeypatch)


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[AccessRig]:
    rig = AccessRig(tmp_path)
    yield rig
    rig.access.close()


def guess(user: str, number: int) -> PasswordCredentials:
    return PasswordCredentials(user, b"guess %d" % number)


@async_test
async def test_concurrent_and_repeated_logins_need_one_hash(rig: AccessRig, spy: HashSpy) -> None:
    assert await asyncio.gather(*(rig.outcome(ANN) for _ in range(100))) == ["ann"] * 100
    assert isinstance(rig.access.authenticate(ANN, caller_at()), Identity)
    assert len(spy.calls) == 1
    assert await rig.outcome(guess("ann", 0)) is WRONG


@async_test
async def test_a_cancelled_login_does_not_affect_one_that_shares_its_hash(rig: AccessRig) -> None:
    first = rig.access.authenticate(ANN, caller_at())
    assert isinstance(first, asyncio.Future)
    first.cancel()
    assert await rig.outcome(ANN) == "ann"


@async_test
async def test_a_new_password_replaces_the_cached_outcomes(rig: AccessRig) -> None:
    new = PasswordCredentials("ann", b"a new password")
    identity = await rig.login(ANN)
    assert isinstance(identity, Identity)
    assert await rig.outcome(new) is WRONG
    rig.change(users=(User("ann", (), cheap_hash(new.password), 6),))
    assert isinstance(rig.access.rights_of(caller_at(identity=identity)), Failure)
    assert await rig.outcome(ANN) is WRONG
    assert await rig.outcome(new) == "ann"


@async_test
async def test_a_password_that_changes_during_its_check_is_rejected(rig: AccessRig) -> None:
    pending = rig.access.authenticate(ANN, caller_at())
    assert isinstance(pending, asyncio.Future)
    rig.change(users=(User("ann", (), cheap_hash(b"a new password"), 6),))
    assert isinstance(await pending, Failure)
    assert await rig.outcome(ANN) is WRONG


@async_test
async def test_unknown_users_get_the_same_responses_and_work(rig: AccessRig, spy: HashSpy) -> None:
    seen = []
    for user in ("ann", "robot", "nobody"):
        spy.calls.clear()
        results = [await rig.login(guess(user, n // 2)) for n in range(2 * BURST + 4)]
        seen.append((results, list(spy.calls)))
    assert seen[0] == seen[1] == seen[2]
    assert len(spy.calls) == BURST


@pytest.mark.parametrize("user", ["robot", "nobody"])
@pytest.mark.parametrize("password", [PASSWORD, b""])
@async_test
async def test_a_name_without_a_hash_has_no_password(
    rig: AccessRig, user: str, password: bytes
) -> None:
    assert await rig.outcome(PasswordCredentials(user, password)) is WRONG


@async_test
async def test_guessing_blocks_only_that_user_on_that_host_for_a_time(rig: AccessRig) -> None:
    assert await rig.outcome(ANN) == "ann"
    outcomes = await asyncio.gather(*(rig.outcome(guess("ann", n)) for n in range(BURST + 5)))
    assert outcomes == [WRONG] * BURST + [LIMITED] * 5
    assert await rig.outcome(ANN) is LIMITED  # The cache does not confirm a right guess.
    assert await rig.outcome(ANN, "10.0.0.2") == "ann"
    assert await rig.outcome(BOB) == "bob"
    assert await rig.outcome(CertificateCredentials("ann")) == "ann"
    rig.now_ms += limits.security.USER_FAILURE_INTERVAL_MS
    assert await rig.outcome(ANN) == "ann"
    assert [await rig.outcome(guess("ann", n)) for n in (100, 101)] == [WRONG, LIMITED]


@async_test
async def test_an_outdated_password_does_not_block_the_current_one(rig: AccessRig) -> None:
    assert {await rig.outcome(guess("ann", 0)) for _ in range(3 * BURST)} == {WRONG}
    assert await rig.outcome(ANN) == "ann"


@async_test
async def test_a_host_cannot_try_many_names_or_guess_against_the_cache(rig: AccessRig) -> None:
    assert await rig.outcome(ANN) == "ann"
    burst = limits.security.HOST_FAILURES_BURST
    outcomes = [await rig.outcome(guess(f"user{n}", 0)) for n in range(burst + 1)]
    assert outcomes == [WRONG] * burst + [LIMITED]
    assert await rig.outcome(ANN) == "ann"
    assert await rig.outcome(BOB, "10.0.0.2") == "bob"
    assert await rig.outcome(BOB) is LIMITED
    assert {await rig.outcome(guess("ann", n)) for n in range(BURST)} == {LIMITED}
    assert await rig.outcome(ANN) is LIMITED


@async_test
async def test_a_host_with_many_logins_delays_another_by_one_hash(
    rig: AccessRig, spy: HashSpy
) -> None:
    spy.may_run.clear()
    allowed = limits.security.PENDING_PASSWORDS_PER_HOST_MAX
    flood = [rig.outcome(guess(f"user{n}", 0)) for n in range(allowed + 1)]
    logins = asyncio.gather(*flood, rig.outcome(ANN, "10.0.0.2"))
    for _ in range(5):
        await asyncio.sleep(0)
    spy.may_run.set()
    assert await logins == [*[WRONG] * allowed, LIMITED, "ann"]
    assert spy.calls[1][1] == PASSWORD


@async_test
async def test_the_total_of_waiting_passwords_is_bounded(rig: AccessRig) -> None:
    allowed = limits.security.PENDING_PASSWORDS_MAX
    logins = (rig.outcome(ANN, f"host{n}") for n in range(allowed + 1))
    assert await asyncio.gather(*logins) == [*["ann"] * allowed, LIMITED]


@async_test
async def test_a_node_without_users_accepts_nobody(rig: AccessRig) -> None:
    assert await rig.outcome(ANN) == "ann"
    rig.state = None
    assert await rig.outcome(ANN) is ErrorKind.UNAVAILABLE


@async_test
async def test_a_certificate_needs_a_user_and_yields_to_the_header(rig: AccessRig) -> None:
    assert await rig.outcome(CertificateCredentials("nobody")) is WRONG
    assert await rig.outcome(CertificateCredentials("robot", expires_ms=1)) is WRONG
    robot, request = CertificateCredentials("robot"), rig.access.authenticate_request
    assert isinstance(request(None, robot, caller_at()), Identity)
    for header, certificate in ((b"Bearer x", robot), (b"", robot), (None, None)):
        assert isinstance(request(header, certificate, caller_at()), Failure)


@async_test
async def test_new_passwords_are_salted_and_have_a_bounded_length(rig: AccessRig) -> None:
    first, second = [await rig.access.hash_password(PASSWORD) for _ in range(2)]
    assert isinstance(first, str)
    assert first.startswith("$argon2id$")
    assert first != second
    assert passwords.verify_password(first, PASSWORD)
    for password in (b"short", b"x" * (limits.security.PASSWORD_BYTES_MAX + 1)):
        assert isinstance(await rig.access.hash_password(password), Failure)


def test_addresses_of_one_machine_are_one_host() -> None:
    assert host_of("10.0.0.1:1") == host_of("[::ffff:10.0.0.1]:2") == "10.0.0.1"
    assert host_of("[2001:db8::1]") == host_of("[2001:db8::1]:1")
    assert host_of("[2001:db8::1]:1") == host_of("[2001:db8::2]:2") != host_of("[2001:db9::1]:1")


def test_a_full_table_drops_its_oldest_entry() -> None:
    table: BoundedTable[int, None] = BoundedTable()
    for key in (*range(limits.security.TABLE_ENTRIES_MAX), 0, -1):
        table.put(key, None)
    assert len(table) == limits.security.TABLE_ENTRIES_MAX
    assert (0 in table, 1 in table) == (True, False)


@async_test
async def test_guesses_from_many_hosts_block_neither_logins_nor_new_passwords(
    tmp_path: Path,
) -> None:
    rig, per_host = AccessRig(tmp_path), limits.security.PENDING_PASSWORDS_PER_HOST_MAX
    changes = [
        asyncio.create_task(rig.access.hash_password(PASSWORD, "bob")) for _ in range(per_host)
    ]
    new_hash = asyncio.create_task(rig.access.hash_password(PASSWORD, "admin"))
    guesses = [
        asyncio.create_task(rig.login(PasswordCredentials(f"u{i}", b"guess"), f"10.1.0.{host}"))
        for host in range(limits.security.PENDING_PASSWORDS_MAX // per_host)
        for i in range(per_host)
    ]
    login = asyncio.create_task(rig.outcome(ANN))
    await asyncio.gather(*changes, *guesses)
    assert await login == "ann"
    assert isinstance(await new_hash, str)
    rig.access.close()


@pytest.mark.parametrize("ending", [b"", b"\n", b"\r\n", b"\n\n"])
def test_a_node_and_a_client_read_the_same_password_from_a_file(
    tmp_path: Path, ending: bytes
) -> None:
    path = tmp_path / "password"
    path.write_bytes(b" secret " + ending)
    assert passwords.read_secret_file(path) == read_secret(path, "test").encode() == b" secret "
