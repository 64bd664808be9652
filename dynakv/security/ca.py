"""A certificate authority (CA) for a small cluster, and the layout of a certificate directory.

`dynakv cert` and the demo use this module. A node only reads certificates, which may come from any
CA. The certificates follow RFC 5280, so that they also pass OpenSSL's strict checks.
"""

import datetime as dt
import ipaddress
import re
import secrets
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from dynakv import limits
from dynakv.errors import UsageError
from dynakv.security.durable_files import replace_file

# A name becomes part of a file name and of a URI.
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]*")
_DNS_NAME: Final = re.compile(r"(\*\.)?[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*")

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


@dataclass(frozen=True, slots=True)
class CertificateFiles:
    """The paths of a certificate and of its private key, both in PEM format."""

    cert_file: Path
    key_file: Path


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate and its private key."""

    certificate: x509.Certificate
    key: PrivateKey

    def write(self, files: CertificateFiles, others: Sequence[x509.Certificate] = ()) -> None:
        """Replace each file atomically. Only the owner can read the key.

        Args:
            files: The paths to write. Missing directories are created.
            others: Certificates that follow this one in the certificate file.

        Raises:
            UsageError: A file cannot be written.
        """
        pem = serialization.Encoding.PEM
        key = self.key.private_bytes(
            pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        _replace_file(files.key_file, key, 0o600)
        chain = b"".join(c.public_bytes(pem) for c in (self.certificate, *others))
        _replace_file(files.cert_file, chain, 0o644)


def ca_files(directory: Path, key_file: Path | None = None) -> CertificateFiles:
    """Return the paths of the CA. Its key is in the directory unless `key_file` is given."""
    return CertificateFiles(directory / "ca.crt", key_file or directory / "ca.key")


def node_files(directory: Path, node_id: str) -> CertificateFiles:
    """Return the paths of a node's certificate and key in a certificate directory."""
    return CertificateFiles(directory / f"node.{node_id}.crt", directory / f"node.{node_id}.key")


def client_files(directory: Path, user: str) -> CertificateFiles:
    """Return the paths of a user's certificate and key in a certificate directory."""
    return CertificateFiles(directory / f"client.{user}.crt", directory / f"client.{user}.key")


class CertificateAuthority:
    """The issuer of node and client certificates, which have ECDSA P-256 keys."""

    def __init__(self, pair: KeyPair) -> None:
        """Use the given CA certificate and key."""
        self.pair = pair

    @classmethod
    def create(cls, days: float = limits.transport.CA_DAYS) -> Self:
        """Create a self-signed CA that is valid for `days` days and cannot sign other CAs."""
        key = ec.generate_private_key(ec.SECP256R1())
        # During a rotation, two CAs are trusted, and TLS libraries look them up by name.
        name = _subject(f"DynaKV CA {secrets.token_hex(4)}")
        builder = _start_certificate(name, key, _days_from_now(days), is_ca=True)
        return cls(KeyPair(builder.issuer_name(name).sign(key, hashes.SHA256()), key))

    @classmethod
    def load(cls, files: CertificateFiles) -> Self:
        """Read a CA. The certificate file may hold several CAs, of which the key selects one.

        Raises:
            UsageError: A file cannot be read, or the key belongs to no valid CA in the file.
        """
        certificates = read_certificates(files.cert_file)
        key = _read_key(files.key_file)
        certificate = next((c for c in certificates if c.public_key() == key.public_key()), None)
        if certificate is None:
            raise UsageError(f"{files.key_file} is not the key of any CA in {files.cert_file}")
        if certificate.not_valid_after_utc <= _days_from_now(0):
            raise UsageError(
                f"the CA in {files.cert_file} expired on "
                f"{certificate.not_valid_after_utc:%Y-%m-%d}; create a new one"
            )
        return cls(KeyPair(certificate, key))

    def issue_node(
        self,
        node_id: str,
        hosts: Iterable[str],
        cluster_name: str = "default",
        days: float = limits.transport.CERTIFICATE_DAYS,
    ) -> KeyPair:
        """Issue the certificate with which a node both accepts and opens connections.

        Args:
            node_id: The ID of the node.
            hosts: The DNS names and IP addresses at which clients and peers reach the node.
            cluster_name: The cluster's `cluster.name`.
            days: The lifetime. It ends no later than that of the CA.

        Raises:
            UsageError: A name or a host is malformed.
        """
        _check_name("node ID", node_id)
        _check_name("cluster name", cluster_name)
        uri = x509.UniformResourceIdentifier(f"dynakv://{cluster_name}/node/{node_id}")
        names = [uri, *map(_host_name, dict.fromkeys(hosts))]
        # The space keeps the common name from being the name of a user.
        common_name = f"node {node_id}"[: limits.transport.COMMON_NAME_CHARACTERS_MAX]
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        return self._issue(common_name, days, usages, names)

    def issue_client(self, user: str, days: float = limits.transport.CERTIFICATE_DAYS) -> KeyPair:
        """Issue a certificate that identifies a user, for `days` days or until the CA expires.

        Raises:
            UsageError: The user name is malformed.
        """
        _check_name("user name", user)
        return self._issue(user, days, [ExtendedKeyUsageOID.CLIENT_AUTH], [])

    def _issue(
        self,
        common_name: str,
        days: float,
        usages: list[x509.ObjectIdentifier],
        names: list[x509.GeneralName],
    ) -> KeyPair:
        key = ec.generate_private_key(ec.SECP256R1())
        issuer = self.pair.certificate
        expiry = min(_days_from_now(days), issuer.not_valid_after_utc)
        builder = (
            _start_certificate(_subject(common_name), key, expiry, is_ca=False)
            .issuer_name(issuer.subject)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self.pair.key.public_key()),
                critical=False,
            )
        )
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        return KeyPair(builder.sign(self.pair.key, hashes.SHA256()), key)


def read_certificates(path: Path) -> list[x509.Certificate]:
    """Return the certificates in a PEM file, which are at least one.

    Raises:
        UsageError: The file cannot be read or holds no certificate.
    """
    try:
        return x509.load_pem_x509_certificates(path.read_bytes())
    except OSError as error:
        raise UsageError(f"cannot read {path}: {error.strerror}") from None
    except ValueError:
        raise UsageError(f"{path} holds no certificate in PEM format") from None


def _read_key(path: Path) -> PrivateKey:
    try:
        key = serialization.load_pem_private_key(path.read_bytes(), password=None)
    except OSError as error:
        raise UsageError(f"cannot read the CA's key {path}: {error.strerror}") from None
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise UsageError(f"{path} holds no unencrypted private key in PEM format") from None
    if not isinstance(key, PrivateKey):
        raise UsageError(f"{path} must hold an ECDSA or RSA key")
    return key


def _start_certificate(
    subject: x509.Name, key: PrivateKey, expiry: dt.datetime, *, is_ca: bool
) -> x509.CertificateBuilder:
    """Return a builder with the fields that all certificates have, except for the issuer."""
    usage = x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )
    backdating = dt.timedelta(seconds=limits.transport.CERTIFICATE_BACKDATING_S)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(_days_from_now(0), expiry) - backdating)
        .not_valid_after(expiry)
        .add_extension(x509.BasicConstraints(is_ca, 0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _days_from_now(days: float) -> dt.datetime:
    return dt.datetime.now(dt.UTC) + dt.timedelta(days=days)


def _subject(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _check_name(field: str, name: str) -> None:
    length_max = limits.transport.COMMON_NAME_CHARACTERS_MAX
    if len(name) > length_max or not _NAME.fullmatch(name):
        raise UsageError(
            f"the {field} {name!r} must have 1 to {length_max} letters, digits, '.', '_', '@' or "
            "'-', and start with a letter or digit"
        )


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        if not _DNS_NAME.fullmatch(host):
            raise UsageError(
                f"the host {host!r} must be a DNS name or an IP address, without a port"
            ) from None
        return x509.DNSName(host)


def _replace_file(path: Path, content: bytes, mode: int) -> None:
    """Write a file through a rename, so that a running node never reads half of it."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        replace_file(path, content, mode)
    except OSError as error:
        raise UsageError(f"cannot write {path}: {error.strerror}") from None
