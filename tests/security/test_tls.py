"""Loading and reloading a node's certificates, with those of another CA than DynaKV's own."""

import asyncio
import ssl
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import trustme
from cryptography import x509

from dynakv import limits
from dynakv.errors import UsageError
from dynakv.node.state.problems import ProblemKind
from dynakv.security.tls import NodeTls, TlsFiles, identify
from tests.support.processes import wait_until

N1 = "dynakv://prod/node/n1"
DAY_MS = 86_400_000
CA = trustme.CA()


def issue(*uris: str, authority: trustme.CA = CA, **options: Any) -> trustme.LeafCert:
    """Return a certificate with URI SANs, which trustme itself cannot add."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(trustme, "_identity_string_to_x509", x509.UniformResourceIdentifier)
        return authority.issue_cert(*uris, **options)


def write(directory: Path, leaf: trustme.LeafCert, authority: trustme.CA = CA) -> TlsFiles:
    files = TlsFiles(directory / "ca.crt", directory / "node.crt", directory / "node.key")
    files.ca_file.write_bytes(authority.cert_pem.bytes())
    files.cert_file.write_bytes(b"".join(pem.bytes() for pem in leaf.cert_chain_pems))
    files.key_file.write_bytes(leaf.private_key_pem.bytes())
    return files


def in_days(days: float) -> datetime:
    return datetime.now(UTC) + timedelta(days)


def problems(tls: NodeTls, days_from_now: float = 0) -> list[ProblemKind]:
    return [p.kind for p in tls.find_problems(int(time.time() * 1000 + days_from_now * DAY_MS))]


@pytest.mark.parametrize(
    ("uris", "owner"),
    [
        ([], ("alice", "", "")),
        (["spiffe://example/alice"], ("alice", "", "")),
        ([N1, "spiffe://example/n1"], ("", "prod", "n1")),
        ([N1, "dynakv://prod/node/n2"], ("", "", "")),
        (["dynakv://prod/node/n1/more"], ("", "", "")),
    ],
)
def test_a_certificate_names_at_most_one_owner(uris: list[str], owner: tuple[str, ...]) -> None:
    pem = issue(*uris or ["urn:none"], common_name="alice").cert_chain_pems[0].bytes()
    assert identify(ssl.PEM_cert_to_DER_cert(pem.decode()))[:3] == owner


def test_either_the_root_or_an_intermediate_ca_can_be_trusted(tmp_path: Path) -> None:
    intermediate = CA.create_child_ca()
    for trusted in (CA, intermediate):
        files = write(tmp_path, issue(N1, authority=intermediate), trusted)
        assert NodeTls(files, "n1").cluster == "prod"


@pytest.mark.parametrize(
    ("uri", "options", "reason"),
    [
        ("dynakv://prod/node/n2", {}, "is for node 'n2', not 'n1'"),
        ("dynakv://test/node/n1", {}, "is for cluster 'test', not 'prod'"),
        ("urn:none", {"common_name": "n1"}, "not a node certificate"),
        (N1, {"not_after": in_days(-1)}, "has expired"),
        (N1, {"not_before": in_days(1)}, "not yet valid"),
        (N1, {"authority": trustme.CA()}, "unable to get local issuer"),
    ],
)
def test_an_unusable_certificate_is_rejected_at_the_start_and_at_a_reload(
    tmp_path: Path, uri: str, options: dict[str, Any], reason: str
) -> None:
    tls = NodeTls(write(tmp_path, issue(N1)), "n1")
    before, files = tls.current, write(tmp_path, issue(uri, **options))
    with pytest.raises(UsageError, match=reason):
        NodeTls(files, "n1", "prod")
    asyncio.run(tls.reload())
    assert tls.current is before
    assert problems(tls) == [ProblemKind.CERTIFICATE_RELOAD_FAILED]


@pytest.mark.parametrize("name", TlsFiles._fields)
def test_an_error_names_the_damaged_or_missing_file(tmp_path: Path, name: str) -> None:
    files = write(tmp_path, issue(N1))
    path: Path = getattr(files, name)
    path.write_bytes(path.read_bytes()[:100])
    with pytest.raises(UsageError, match=f"^tls.{name}"):
        NodeTls(files, "n1")
    path.unlink()
    with pytest.raises(UsageError, match=f"cannot read tls.{name}"):
        NodeTls(files, "n1")


def test_the_certificate_and_its_key_can_be_replaced_one_after_the_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.listeners, "TLS_RELOAD_INTERVAL_MS", DAY_MS)
    files, new = write(tmp_path, issue(N1)), issue(N1)
    tls = NodeTls(files, "n1")
    before = tls.current

    async def scenario() -> None:
        watching = asyncio.create_task(tls.watch())
        files.key_file.write_bytes(new.private_key_pem.bytes())
        tls.request_reload()
        await wait_until(lambda: bool(problems(tls)), "the mismatch is reported")
        assert tls.current is before
        write(tmp_path, new)
        tls.request_reload()
        await wait_until(lambda: tls.current is not before, "the files are loaded")
        watching.cancel()

    asyncio.run(scenario())
    assert not problems(tls)


@pytest.mark.parametrize(("days", "warning_days"), [(365, 14), (1, 0.1)])
def test_expiry_is_reported_in_time(tmp_path: Path, days: int, warning_days: float) -> None:
    tls = NodeTls(write(tmp_path, issue(N1, not_before=in_days(0), not_after=in_days(days))), "n1")
    assert not problems(tls, days - warning_days * 1.1)
    assert problems(tls, days - warning_days * 0.9) == [ProblemKind.CERTIFICATE_EXPIRING]
    assert tls.status().ca_expires_ms > tls.status().certificate_expires_ms
