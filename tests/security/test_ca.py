"""Certificates from the built-in CA, checked by TLS handshakes in OpenSSL's strict mode."""

import contextlib
import ssl
from pathlib import Path
from typing import Any

import pytest

from dynakv.errors import UsageError
from dynakv.security import ca
from tests.support.security import Certificates


def handshake(
    certificates: Certificates,
    server_files: ca.CertificateFiles,
    client_files: ca.CertificateFiles,
    host: str = "localhost",
) -> Any:
    """Run a mutual TLS handshake in memory, and return the client's certificate."""
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=certificates.ca_file)
    serving.load_cert_chain(server_files.cert_file, server_files.key_file)
    serving.verify_mode = ssl.CERT_REQUIRED
    dialing = certificates.ssl_context(client_files)
    for context in (serving, dialing):
        context.verify_flags |= ssl.VERIFY_X509_STRICT
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = serving.wrap_bio(up, down, server_side=True)
    client = dialing.wrap_bio(down, up, server_hostname=host)
    for side in (client, server) * 3:
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return server.getpeercert()


def test_a_node_certificate_serves_and_dials_and_names_its_node(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    server = certificates.node("n1", hosts=["db.example.com", "10.0.0.1"])
    for host in ("db.example.com", "10.0.0.1"):
        seen = handshake(certificates, server, certificates.node("admin", cluster_name="eu"), host)
        assert ("URI", "dynakv://eu/node/admin") in seen["subjectAltName"]
        assert seen["subject"] != ((("commonName", "admin"),),)
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(certificates, server, server, "other.example.com")


def test_a_client_certificate_names_its_user_and_cannot_serve(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    client = certificates.client("localhost")
    seen = handshake(certificates, certificates.node("n1"), client)
    assert seen["subject"] == ((("commonName", "localhost"),),)
    assert "subjectAltName" not in seen
    with pytest.raises(ssl.SSLCertVerificationError, match="purpose"):
        handshake(certificates, client, client)


def test_a_certificate_does_not_outlive_its_ca() -> None:
    authority = ca.CertificateAuthority.create(days=2)
    expiry = authority.issue_client("alice").certificate.not_valid_after_utc
    assert expiry == authority.pair.certificate.not_valid_after_utc


@pytest.mark.parametrize("name", ["", "../n1", "n1/node/n2", "node n1", "n1\n", "n" * 65])
def test_a_name_that_is_unsafe_in_a_path_or_uri_is_rejected(name: str) -> None:
    authority = ca.CertificateAuthority.create()
    with pytest.raises(UsageError):
        authority.issue_client(name)
    with pytest.raises(UsageError):
        authority.issue_node(name, [])
    with pytest.raises(UsageError):
        authority.issue_node("n1", [], name)
