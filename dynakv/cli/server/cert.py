"""The `dynakv cert` commands, which create and list the certificates of a small cluster.

The commands import `security/ca.py` when they run, so that `--help` is fast.
"""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dynakv import limits
from dynakv.cli.common import terminal
from dynakv.cli.common.formats import Output, OutputOption
from dynakv.errors import UsageError

if TYPE_CHECKING:
    from cryptography import x509

    from dynakv.security.ca import CertificateAuthority, CertificateFiles

app = typer.Typer(help="Create and list TLS certificates.", no_args_is_help=True)

# Every node certificate has these names, for commands and health checks on the node's own machine.
LOOPBACK_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
_DIRECTORY: Final = Path("certs")

Directory = Annotated[
    Path, typer.Option("--certs-dir", metavar="DIR", help="Directory of the certificates.")
]
CaKey = Annotated[
    Path | None,
    typer.Option("--ca-key", metavar="FILE", help="Private key of the CA. [default: DIR/ca.key]"),
]
Days = Annotated[
    int,
    typer.Option(
        "--days",
        metavar="N",
        min=1,
        max=limits.transport.CERTIFICATE_DAYS_MAX,
        help="Lifetime in days.",
    ),
]
Overwrite = Annotated[
    bool, typer.Option("--overwrite", help="Replace an existing certificate and its key.")
]


@app.command()
def create_ca(
    certs_dir: Directory = _DIRECTORY,
    ca_key: CaKey = None,
    days: Days = limits.transport.CA_DAYS,
    add: Annotated[
        bool,
        typer.Option(
            "--add",
            help="Add a CA to an existing ca.crt, to rotate the CA. Needs a new --ca-key file.",
        ),
    ] = False,
) -> None:
    """Create the certificate authority (CA) that signs node and client certificates.

    Every node and client needs ca.crt. The key can sign a certificate for any node or user, so keep
    it away from the nodes. This command never replaces a key.
    """
    from dynakv.security import ca

    files = ca.ca_files(certs_dir, ca_key)
    if files.cert_file.exists() and not add:
        raise UsageError(f"{files.cert_file} already exists; to rotate the CA, use --add")
    if files.key_file.exists():
        raise UsageError(f"{files.key_file} already exists; name a new file with --ca-key")
    trusted = ca.read_certificates(files.cert_file) if add else []
    pair = ca.CertificateAuthority.create(days).pair
    pair.write(files, trusted)
    _report(files, pair.certificate)


@app.command()
def create_node(
    node_id: Annotated[str, typer.Argument(metavar="ID", help="ID of the node.")],
    hosts: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[HOST]...",
            help="DNS names and IP addresses of the node. Loopback addresses are always included.",
        ),
    ] = None,
    cluster_name: Annotated[
        str | None,
        typer.Option(
            "--cluster-name",
            metavar="NAME",
            help="The cluster's cluster.name. By default, this is the name in the directory's node"
            " certificates, or 'default' if there are none.",
        ),
    ] = None,
    certs_dir: Directory = _DIRECTORY,
    ca_key: CaKey = None,
    days: Days = limits.transport.CERTIFICATE_DAYS,
    overwrite: Overwrite = False,
) -> None:
    """Create node.ID.crt and node.ID.key, with which a node identifies itself.

    A running node loads the new files by itself if they replace the ones that it uses.
    """
    from dynakv.security import ca

    authority = _load_authority(certs_dir, ca_key)
    if cluster_name is None:
        cluster_name = _find_cluster_name(certs_dir)
    pair = authority.issue_node(node_id, [*(hosts or ()), *LOOPBACK_HOSTS], cluster_name, days)
    files = ca.node_files(certs_dir, node_id)
    _check_absent(files, overwrite=overwrite)
    pair.write(files)
    _report(files, pair.certificate)


@app.command()
def create_client(
    user: Annotated[str, typer.Argument(metavar="USER", help="Name of the user.")],
    certs_dir: Directory = _DIRECTORY,
    ca_key: CaKey = None,
    days: Days = limits.transport.CERTIFICATE_DAYS,
    overwrite: Overwrite = False,
) -> None:
    """Create client.USER.crt and client.USER.key, with which a user logs in.

    The user must also exist in the cluster; see `dynakv-admin user`.
    """
    from dynakv.security import ca

    pair = _load_authority(certs_dir, ca_key).issue_client(user, days)
    files = ca.client_files(certs_dir, user)
    _check_absent(files, overwrite=overwrite)
    pair.write(files)
    _report(files, pair.certificate)


@app.command("list")
def list_certificates(
    certs_dir: Directory = _DIRECTORY, output: OutputOption = Output.TABLE
) -> None:
    """List the certificates in a directory, and check them against its ca.crt.

    Exit with code 1 if a certificate has expired, or if no CA in ca.crt has signed it.
    """
    from dynakv.cli.common.tables import align_columns
    from dynakv.security import ca

    ca_file = ca.ca_files(certs_dir).cert_file
    trusted = ca.read_certificates(ca_file)
    rows = [(ca_file.name, *_describe(certificate, trusted)) for certificate in trusted]
    for path in sorted(set(certs_dir.glob("*.crt")) - {ca_file}):
        certificate, *intermediates = ca.read_certificates(path)
        # A file from another CA may continue with the intermediate CAs, in the order of signing.
        issuers = trusted
        for intermediate in reversed(intermediates):
            if _is_signed(intermediate, issuers):
                issuers = [*issuers, intermediate]
        rows.append((path.name, *_describe(certificate, issuers)))
    headings = ("FILE", "EXPIRES", "STATUS", "NAMES")
    if output is Output.JSON:
        fields = [heading.lower() for heading in headings]
        print(json.dumps({"certificates": [dict(zip(fields, row, strict=True)) for row in rows]}))
    else:
        print("\n".join(align_columns([headings, *rows], set())))
    if any(status != "valid" for _, _, status, _ in rows):
        raise typer.Exit(terminal.EXIT_FAILED)


def _describe(
    certificate: "x509.Certificate", issuers: "list[x509.Certificate]"
) -> tuple[str, str, str]:
    """Return the expiry date, the status and the names of a certificate."""
    import datetime as dt

    from cryptography import x509

    now = dt.datetime.now(dt.UTC)
    status = "valid"
    if certificate.not_valid_after_utc < now:
        status = "expired"
    elif certificate.not_valid_before_utc > now:
        status = "not yet valid"
    elif certificate not in issuers and not _is_signed(certificate, issuers):
        status = "unknown CA"
    try:
        extension = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
        names = " ".join(str(name.value) for name in extension.value)
    except x509.ExtensionNotFound:
        names = certificate.subject.rfc4514_string()
    return f"{certificate.not_valid_after_utc:%Y-%m-%d}", status, names


def _is_signed(certificate: "x509.Certificate", issuers: "list[x509.Certificate]") -> bool:
    from cryptography.exceptions import InvalidSignature

    for issuer in issuers:
        try:
            certificate.verify_directly_issued_by(issuer)
        except (ValueError, TypeError, InvalidSignature):
            continue
        return True
    return False


def _load_authority(certs_dir: Path, ca_key: Path | None) -> "CertificateAuthority":
    from dynakv.security import ca

    files = ca.ca_files(certs_dir, ca_key)
    for path, advice in (
        (files.cert_file, "run 'dynakv cert create-ca' first, or give --certs-dir"),
        (files.key_file, "give the CA's private key with --ca-key"),
    ):
        if not os.path.lexists(path):
            raise UsageError(f"cannot find {path}; {advice}")
    return ca.CertificateAuthority.load(files)


def _find_cluster_name(certs_dir: Path) -> str:
    """Return the cluster name in the node certificates. Raise UsageError if they have several."""
    from cryptography.hazmat.primitives.serialization import Encoding

    from dynakv.security import ca, tls

    names = set()
    for path in certs_dir.glob("node.*.crt"):
        # A damaged file must not prevent its own replacement.
        with suppress(UsageError):
            certificate = ca.read_certificates(path)[0]
            names.add(tls.identify(certificate.public_bytes(Encoding.DER)).cluster)
    names.discard("")
    if len(names) > 1:
        raise UsageError(
            f"{certs_dir} has certificates of the clusters {', '.join(sorted(names))}; choose one"
            " with --cluster-name"
        )
    return names.pop() if names else "default"


def _check_absent(files: "CertificateFiles", *, overwrite: bool) -> None:
    for path in (files.cert_file, files.key_file):
        if path.exists() and not overwrite:
            raise UsageError(f"{path} already exists; add --overwrite to replace it")


def _report(files: "CertificateFiles", certificate: "x509.Certificate") -> None:
    terminal.print_stderr(
        f"Wrote {files.cert_file} and {files.key_file}. "
        f"The certificate expires on {certificate.not_valid_after_utc:%Y-%m-%d}."
    )
