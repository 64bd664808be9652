"""The audit log: its records, its rotation, and its behaviour under floods and disk failures."""

import errno
import os
import stat
import threading
from collections import Counter
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from dynakv import limits
from dynakv.core.auth.model import Identity, LoginMethod, Permission
from dynakv.errors import ErrorKind, Failure, UsageError
from dynakv.security.audit import AuditOptions, data_file_of
from dynakv.security.credentials import IssuedToken, PasswordCredentials, TokenCredentials
from tests.support.access import PASSWORD, AccessRig, caller_at, read_audit
from tests.support.processes import async_test, wait_until

ANN = caller_at(identity=Identity("ann", LoginMethod.PASSWORD, 2))


@async_test
async def test_records_name_the_user_source_and_request_but_no_secret(tmp_path: Path) -> None:
    rig = AccessRig(tmp_path)
    await rig.login(PasswordCredentials("ann", PASSWORD))
    await rig.login(PasswordCredentials("ann", b"secret guess"))
    await rig.login(PasswordCredentials("secret in the wrong field", b"ann"))
    await rig.login(TokenCredentials(b"secret"))
    issued = rig.access.issue_token(ANN)
    assert isinstance(issued, IssuedToken)
    assert rig.access.authorize(ANN, "get", Permission.READ, "default") is None
    assert rig.access.authorize(ANN, "put", Permission.WRITE, "default", [b"secret"]) is not None
    rig.access.audit_change(ANN, "drop", {"name": "x"}, Failure(ErrorKind.UNKNOWN, "timed out"))
    records = rig.records()
    assert [(r["event"], r["user"], r.get("error")) for r in records] == [
        ("login", "ann", None),
        ("login_failed", "ann", "unauthenticated"),
        ("login_failed", None, "unauthenticated"),
        ("login_failed", None, "unauthenticated"),
        ("token_issued", "ann", None),
        ("denied", "ann", "denied"),
        ("change", "ann", "unknown"),
    ]
    origins = {(r["node_id"], r["source"], r["api"], r["request_id"]) for r in records}
    assert origins == {("n1", "10.0.0.1:4000", "http", "r1")}
    text = rig.audit_file.read_text()
    assert not [s for s in ("secret", PASSWORD.decode(), issued.token) if s in text]
    stats = rig.access.stats()
    assert stats.authentications == {
        ("password", "ok"): 1,
        ("password", "unauthenticated"): 2,
        ("token", "unauthenticated"): 1,
    }
    assert (stats.denials, sum(stats.audit_records.values())) == (1, len(records))


@async_test
async def test_repeated_logins_are_recorded_once_per_interval_and_host(tmp_path: Path) -> None:
    rig = AccessRig(tmp_path)
    for rig.now_ms in (0, 1, limits.security.AUDIT_LOGIN_INTERVAL_MS):
        for host in ("10.0.0.1", "10.0.0.2"):
            await rig.login(PasswordCredentials("ann", PASSWORD), host)
    assert len(rig.records()) == 4


@async_test
async def test_text_from_a_client_cannot_forge_or_prevent_a_record(tmp_path: Path) -> None:
    rig = AccessRig(tmp_path)
    forged = '%s"}\n{"event":"login","user":"admin"}\n'
    for keyspace in (forged, "\udc80", "x" * 100_000):
        rig.access.authorize(ANN, forged, Permission.READ, keyspace)
    rig.access.audit_change(ANN, "alter", {"size": 1 << 70})
    records = rig.records()
    assert [(r["event"], r["user"]) for r in records] == [
        *[("denied", "ann")] * 3,
        ("change", "ann"),
    ]
    assert records[0]["keyspace"] == forged
    assert rig.audit_file.stat().st_size < 3_000


@async_test
async def test_a_flood_is_counted_and_hides_nobody_else(tmp_path: Path) -> None:
    rig = AccessRig(tmp_path)
    burst = limits.security.AUDIT_CALLER_BURST
    for _ in range(3 * burst):
        rig.access.authenticate_request(None, None, caller_at())
        rig.access.audit_change(ANN, "alter")
    rig.access.authenticate_request(None, None, caller_at("10.0.0.2"))
    rig.access.authorize(ANN, "put", Permission.WRITE, "default")
    *records, summary = rig.records()
    events = Counter(record["event"] for record in records)
    assert events == {"login_failed": burst + 1, "change": 3 * burst, "denied": 1}
    assert summary["counts"] == [
        {"event": "login_failed", "user": None, "host": "10.0.0.1", "count": 2 * burst}
    ]


@async_test
async def test_a_flood_from_many_hosts_is_bounded_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.security, "AUDIT_TOTAL_BURST", 10)
    monkeypatch.setattr(limits.security, "AUDIT_SUMMARY_DELAY_MS", 1)
    rig = AccessRig(tmp_path)
    for number in range(200):
        rig.access.authorize(caller_at(f"host{number}"), "get", None)
    rig.access.authorize(ANN, "put", Permission.WRITE, "default")
    await wait_until(lambda: b"suppressed" in rig.audit_file.read_bytes(), "the summary")
    *records, summary = rig.records()
    assert [record["user"] for record in records] == [*[None] * 10, "ann"]
    assert len(summary["counts"]) == limits.security.AUDIT_SUMMARY_CALLERS_MAX + 1
    assert sum(entry["count"] for entry in summary["counts"]) == 190


@async_test
async def test_data_access_has_its_own_file(tmp_path: Path) -> None:
    rig = AccessRig(tmp_path)
    count = limits.security.AUDIT_KEYS_MAX + 1
    rig.access.audit_data(ANN, "get", "default", [b"a\xff", *[b"k" * 4_000] * (count - 1)])
    assert rig.records() == []
    (record,) = read_audit(data_file_of(rig.audit_file))
    assert (record["key_count"], len(record["keys"])) == (count, count - 1)
    assert record["keys"][:2] == ["a\\xff", "k" * limits.security.AUDIT_TEXT_LENGTH_MAX]


@async_test
async def test_files_are_rotated_and_private(tmp_path: Path) -> None:
    file = tmp_path / "logs" / "audit.log"
    for number in range(4):
        rig = AccessRig(tmp_path, audit=AuditOptions(file, file_bytes_max=300, backups=2))
        rig.access.audit_change(ANN, str(number))
        rig.access.close()
    files = sorted(file.parent.iterdir())
    assert [read_audit(path)[0]["operation"] for path in files] == ["3", "2", "1"]
    assert {stat.S_IMODE(path.stat().st_mode) for path in files} == {0o600}


def test_a_file_that_cannot_be_opened_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="audit log"):
        AccessRig(tmp_path, audit=AuditOptions(tmp_path))


@async_test
async def test_a_stalled_disk_blocks_nothing_and_leaves_room_for_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_stalled, may_continue = threading.Event(), threading.Event()

    def stall(descriptor: int) -> None:
        is_stalled.set()
        assert may_continue.wait(60)

    monkeypatch.setattr(os, "fsync", stall)
    monkeypatch.setattr(limits.security, "AUDIT_QUEUE_BYTES_MAX", 10_000)
    rig = AccessRig(tmp_path)
    rig.access.audit_change(ANN, "first")
    await wait_until(is_stalled.is_set, "the first write")
    for _ in range(100):
        rig.access.authorize(ANN, "put", Permission.WRITE, "default")
    rig.access.audit_change(ANN, "second")
    may_continue.set()
    _, *denials, change, summary = rig.records()
    assert change["operation"] == "second"
    assert len(denials) + summary["counts"][0]["count"] == 100


@async_test
async def test_a_write_error_is_reported_and_the_log_continues(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    rig = AccessRig(tmp_path)
    with monkeypatch.context() as patch, capture_logs() as logs:
        patch.setattr(os, "fsync", fail)
        rig.access.audit_change(ANN, "first")
        await wait_until(lambda: bool(logs), "the log event")
    assert (logs[0]["event"], rig.access.stats().audit_failed) == ("audit_write_failed", 1)
    rig.access.audit_change(ANN, "second")
    assert rig.records()[-1]["operation"] == "second"


@async_test
async def test_a_node_with_an_old_layout_returns_retryable_errors_but_throttles_and_audits(
    tmp_path: Path,
) -> None:
    rig = AccessRig(tmp_path, may_have_old_layout=lambda: True)
    denial = rig.access.authorize(ANN, "put", Permission.WRITE, "default")
    assert denial is not None
    assert denial.kind is ErrorKind.UNAVAILABLE
    anonymous = rig.access.authenticate_request(None, None, caller_at())
    assert isinstance(anonymous, Failure)
    assert anonymous.kind is ErrorKind.UNAUTHENTICATED  # No newer layout would accept it.
    assert await rig.outcome(PasswordCredentials("new user", PASSWORD)) is ErrorKind.UNAVAILABLE
    for guess in range(limits.security.USER_FAILURES_BURST):
        credentials = PasswordCredentials("ann", b"guess %d" % guess)
        assert await rig.outcome(credentials) is ErrorKind.UNAVAILABLE
    assert await rig.outcome(PasswordCredentials("ann", PASSWORD)) is ErrorKind.EXHAUSTED
    records = [(r["event"], r["user"], r.get("error")) for r in rig.records()]
    assert ("denied", "ann", "denied") in records
    assert ("login_failed", "ann", "unauthenticated") in records
