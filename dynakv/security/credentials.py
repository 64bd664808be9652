"""The credentials that a client can present, and the `authorization` header that carries them.

gRPC metadata and HTTP use the same header, with the schemes Basic (RFC 7617) and Bearer (RFC 6750).
"""

import base64
from typing import Final

from msgspec import Struct

from dynakv import limits
from dynakv.core.auth.model import Identity
from dynakv.errors import ErrorKind, Failure

AUTHORIZATION_HEADER: Final = "authorization"
# The `iss` and `aud` of the cluster's tokens. Clusters differ in their signing keys.
CLUSTER_ISSUER: Final = "dynakv"

_MALFORMED: Final = Failure(
    ErrorKind.UNAUTHENTICATED,
    "the authorization header must be 'Basic BASE64(USER:PASSWORD)' or 'Bearer TOKEN', with at "
    f"most {limits.security.AUTHORIZATION_BYTES_MAX} bytes",
)


class PasswordCredentials(Struct, frozen=True, gc=False):
    """A user name and a password. A password that is text is encoded as UTF-8."""

    user: str
    password: bytes

    def __repr__(self) -> str:
        """Leave out both fields, because users sometimes enter the password as their name."""
        return "PasswordCredentials(...)"


class TokenCredentials(Struct, frozen=True, gc=False):
    """A JWT from the cluster or from an external issuer."""

    token: bytes

    def __repr__(self) -> str:
        """Leave out the token."""
        return "TokenCredentials(...)"


class CertificateCredentials(Struct, frozen=True, gc=False):
    """A client certificate that the TLS handshake has verified."""

    user: str  # The common name.
    expires_ms: int = 0  # A Unix time, or 0 if it is unknown.


Credentials = PasswordCredentials | TokenCredentials | CertificateCredentials
LoginResult = Identity | Failure


class IssuedToken(Struct, frozen=True):
    """A JWT that the cluster has signed."""

    token: str
    expires_ms: int  # A Unix time.

    def __repr__(self) -> str:
        """Leave out the token."""
        return f"IssuedToken(expires_ms={self.expires_ms})"


def parse_authorization(header: bytes) -> PasswordCredentials | TokenCredentials | Failure:
    """Return the credentials in the value of an `authorization` header.

    The failure for a malformed header contains no part of the header.
    """
    if len(header) > limits.security.AUTHORIZATION_BYTES_MAX:
        return _MALFORMED
    scheme, _, value = header.partition(b" ")
    scheme, value = scheme.lower(), value.strip()
    if scheme == b"bearer" and value:
        return TokenCredentials(value)
    if scheme != b"basic":
        return _MALFORMED
    try:
        user, colon, password = base64.b64decode(value, validate=True).partition(b":")
        return PasswordCredentials(user.decode(), password) if colon else _MALFORMED
    except ValueError:
        return _MALFORMED
