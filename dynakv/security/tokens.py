"""JSON Web Tokens (RFC 7519) that the cluster or an external issuer has signed.

The verification follows RFC 8725. The `iss` claim selects the issuer, and each issuer has exactly
one algorithm and its own keys, so a token cannot choose how it is verified.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import jwt
import structlog

from dynakv import limits
from dynakv.core.auth.model import AuthState, Identity, LoginMethod
from dynakv.core.auth.rights import Policy
from dynakv.errors import ErrorKind, Failure
from dynakv.security.credentials import CLUSTER_ISSUER, IssuedToken, LoginResult
from dynakv.security.rate_limit import BoundedTable

_CLUSTER_ALGORITHM: Final = "HS256"
_REQUIRED_CLAIMS: Final = ["exp", "iat", "aud", "iss", "sub"]

_NODE_IS_BEHIND: Final = Failure(
    ErrorKind.UNAVAILABLE, "nothing was done: this node has not received the newest users yet"
)
_NO_ISSUER_KEYS: Final = Failure(
    ErrorKind.UNAVAILABLE, "nothing was done: this node cannot fetch the keys of the token's issuer"
)

# The library's own messages can quote parts of the token, so they are not passed on.
_REASONS: Final[dict[type[Exception], str]] = {
    jwt.InvalidAlgorithmError: "its algorithm is not allowed",
    jwt.InvalidSignatureError: "its signature is wrong",
    jwt.InvalidAudienceError: "it is meant for another audience",
    jwt.ExpiredSignatureError: "it has expired",
    jwt.ImmatureSignatureError: "it is not valid yet",
    jwt.MissingRequiredClaimError: f"it needs the claims {', '.join(_REQUIRED_CLAIMS)}",
}
# Besides its own errors, the library raises the others for claims and keys of unexpected types.
_DECODE_ERRORS: Final = (jwt.PyJWTError, ValueError, TypeError, OverflowError, RecursionError)

log = structlog.get_logger()


class ExternalIssuer(NamedTuple):
    """An identity provider whose tokens the cluster accepts."""

    jwks_url: str
    issuer: str
    audience: str
    algorithm: str


def issue_token(identity: Identity, state: AuthState, now_ms: int, expires_ms: int) -> IssuedToken:
    """Sign a token with the cluster's first key. Both times are Unix times."""
    key = state.token_keys[0]
    claims = {
        "iss": CLUSTER_ISSUER,
        "aud": CLUSTER_ISSUER,
        "sub": identity.user,
        "iat": now_ms // 1000,
        "exp": expires_ms // 1000,
        "credentials_version": identity.credentials_version,
        "auth_version": state.version,
    }
    token = jwt.encode(claims, key.secret, _CLUSTER_ALGORITHM, headers={"kid": key.key_id})
    return IssuedToken(token, expires_ms // 1000 * 1000)


class IssuerKeys:
    """The cached JWK Set (RFC 7517) of an external issuer. Use it only in the event loop.

    Attributes:
        failed_fetches: The number of fetches that have failed.
    """

    def __init__(self, url: str, monotonic_ms: Callable[[], int]) -> None:
        """Prepare to fetch the keys from `url` when a token needs them."""
        self.failed_fetches = 0
        self._client = jwt.PyJWKClient(
            url, cache_jwk_set=False, timeout=limits.security.JWKS_TIMEOUT_MS / 1000
        )
        self._monotonic_ms = monotonic_ms
        self._keys: dict[str | None, jwt.PyJWK] = {}
        self._fetched_ms = self._tried_ms = monotonic_ms() - limits.security.JWKS_AGE_MS_MAX
        self._fetch: asyncio.Task[None] | None = None

    @property
    def is_current(self) -> bool:
        """True if the latest fetch has succeeded."""
        return self._fetched_ms >= self._tried_ms and bool(self._keys)

    def find(self, key_id: str) -> jwt.PyJWK | asyncio.Task[None] | None:
        """Return the key, or the fetch that may find it, or None. Old keys are also refreshed."""
        now_ms = self._monotonic_ms()
        age_ms = now_ms - self._fetched_ms
        key = self._keys.get(key_id) if age_ms < limits.security.JWKS_AGE_MS_MAX else None
        if (
            (key is None or age_ms >= limits.security.JWKS_REFRESH_MS)
            and self._fetch is None
            and now_ms - self._tried_ms >= limits.security.JWKS_RETRY_MS
        ):
            self._fetch = asyncio.create_task(self._refresh())
        return self._fetch if key is None else key

    async def _refresh(self) -> None:
        try:
            keys = await asyncio.to_thread(self._client.get_signing_keys)
        except Exception as error:  # noqa: BLE001 - the response can be malformed in any way
            self.failed_fetches += 1
            self._tried_ms = max(self._monotonic_ms(), self._fetched_ms + 1)
            log.warning("jwks_fetch_failed", reason=str(error))
        else:
            self._keys = {key.key_id: key for key in keys}
            self._fetched_ms = self._tried_ms = self._monotonic_ms()
        finally:
            self._fetch = None


class _VerifiedToken(NamedTuple):
    identity: Identity
    state: AuthState | None  # The users for which the token was verified.
    recheck_ms: int  # A Unix time. The check notices a key that an external issuer has withdrawn.


class TokenVerifier:
    """The token checks of one node. Use it only in the event loop."""

    def __init__(self, external: ExternalIssuer | None, monotonic_ms: Callable[[], int]) -> None:
        """Accept the cluster's tokens, and those of `external` if it is given."""
        self._external = external
        self.issuer_keys = external and IssuerKeys(external.jwks_url, monotonic_ms)
        self._verified: BoundedTable[bytes, _VerifiedToken] = BoundedTable()

    def verify(self, token: bytes, policy: Policy, now_ms: int) -> LoginResult | asyncio.Task[None]:
        """Check a token against a policy that has a state, at the Unix time `now_ms`.

        Returns:
            The outcome, or a shared task that fetches the issuer's keys. Call this method again
            after that task.
        """
        cached = self._verified.get(token)
        if cached is not None and cached.state is policy.state and now_ms < cached.recheck_ms:
            return cached.identity
        if len(token) > limits.security.AUTHORIZATION_BYTES_MAX:
            return _reject(f"it is longer than {limits.security.AUTHORIZATION_BYTES_MAX} bytes")
        try:
            result = self._decode(token, policy, now_ms)
        except _DECODE_ERRORS as error:
            return _reject(_REASONS.get(type(error), "it is malformed"))
        if isinstance(result, Identity):
            if result.expires_ms <= now_ms:
                return _reject("it has expired")
            recheck_ms = min(result.expires_ms, now_ms + limits.security.TOKEN_RECHECK_MS)
            self._verified.put(token, _VerifiedToken(result, policy.state, recheck_ms))
        return result

    def _decode(
        self, token: bytes, policy: Policy, now_ms: int
    ) -> LoginResult | asyncio.Task[None]:
        unverified = jwt.decode_complete(token, options={"verify_signature": False})
        key_id, claims = unverified["header"].get("kid", ""), unverified["payload"]
        if claims.get("iss") == CLUSTER_ISSUER:
            assert policy.state is not None
            result = _verify_cluster_token(token, key_id, policy)
            is_ahead = claims.get("auth_version", 0) > policy.state.version
            age_ms = now_ms - int(claims.get("iat", 0)) * 1000
            is_recent = abs(age_ms) < limits.security.TOKEN_PROPAGATION_MS
            is_early = isinstance(result, Failure) and is_ahead and is_recent
            return _NODE_IS_BEHIND if is_early else result
        external, keys = self._external, self.issuer_keys
        if external is None or keys is None or claims.get("iss") != external.issuer:
            return _reject("its issuer is unknown")
        key = keys.find(key_id)
        if key is None:
            return _reject("its signing key is unknown") if keys.is_current else _NO_ISSUER_KEYS
        if isinstance(key, asyncio.Task):
            return key
        claims = _verify(token, key.key, external.algorithm, external.issuer, external.audience)
        return _identify(claims, policy, "")


def _verify_cluster_token(token: bytes, key_id: str, policy: Policy) -> LoginResult:
    key = policy.token_keys.get(key_id)
    if key is None:
        return _reject("its signing key is unknown")
    claims = _verify(token, key.secret, _CLUSTER_ALGORITHM, CLUSTER_ISSUER, CLUSTER_ISSUER)
    user = policy.users.get(claims["sub"])
    if user is None or user.credentials_version != claims.get("credentials_version"):
        return _reject("it was revoked")
    return _identify(claims, policy, key_id)


def _verify(token: bytes, key: Any, algorithm: str, issuer: str, audience: str) -> dict[str, Any]:
    """Return the verified claims. The leeway also extends `exp`, so the caller checks it again."""
    return jwt.decode(
        token,
        key,
        algorithms=[algorithm],
        issuer=issuer,
        audience=audience,
        leeway=limits.security.TOKEN_CLOCK_SKEW_MS / 1000,
        options={"require": _REQUIRED_CLAIMS},
    )


def _identify(claims: dict[str, Any], policy: Policy, token_key_id: str) -> LoginResult:
    expires_ms, lifetime_ms_max = int(claims["exp"]) * 1000, limits.security.TOKEN_LIFETIME_MS_MAX
    if expires_ms - int(claims["iat"]) * 1000 > lifetime_ms_max:
        return _reject(f"its lifetime is longer than {lifetime_ms_max // 1000} seconds")
    user = policy.users.get(claims["sub"])
    if user is None:
        return _reject("its subject is not a user of this cluster")
    return Identity(
        user.name, LoginMethod.TOKEN, user.credentials_version, expires_ms, token_key_id
    )


def _reject(reason: str) -> Failure:
    return Failure(ErrorKind.UNAUTHENTICATED, f"the token was rejected because {reason}")


# The rejections that depend on this node's wall clock.
TIME_FAILURES: Final = tuple(
    _reject(_REASONS[error]) for error in (jwt.ExpiredSignatureError, jwt.ImmatureSignatureError)
)
