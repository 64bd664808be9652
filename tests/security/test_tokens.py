"""The tokens of the cluster and of an external issuer."""

import asyncio
import base64
import hmac
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import jwt
import orjson
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm

from dynakv import clock, limits
from dynakv.core.auth.model import Identity, TokenKey, User
from dynakv.errors import ErrorKind, Failure
from dynakv.security.credentials import CertificateCredentials, IssuedToken, TokenCredentials
from dynakv.security.tokens import ExternalIssuer
from tests.support.access import TOKEN_KEY, AccessRig, caller_at
from tests.support.issuer import Issuer, running_issuer
from tests.support.processes import async_test, wait_until

REJECTED = ErrorKind.UNAUTHENTICATED
ISSUER = "https://idp.example"
KEY, OTHER_KEY = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))


@pytest.fixture
def issuer() -> Iterator[Issuer]:
    with running_issuer({"e1": KEY}) as server:
        yield server


@pytest.fixture
def rig(tmp_path: Path, issuer: Issuer) -> Iterator[AccessRig]:
    rig = AccessRig(tmp_path, external_issuer=ExternalIssuer(issuer.url, ISSUER, "kv", "ES256"))
    yield rig
    rig.access.close()


def claims_of(signer: str, /, **changes: Any) -> dict[str, Any]:
    """Return valid claims with changes. None removes a claim, and times are relative to now."""
    claims: dict[str, Any] = {"sub": "ann", "iat": 0, "exp": 600, "iss": ISSUER, "aud": "kv"}
    if signer == "cluster":
        claims |= {"iss": "dynakv", "aud": "dynakv", "credentials_version": 2}
    return {
        name: value + int(time.time())
        if name in ("iat", "exp", "nbf") and type(value) is int
        else value
        for name, value in (claims | changes).items()
        if value is not None
    }


def sign(signer: str, /, key: Any = None, kid: str = "", **changes: Any) -> TokenCredentials:
    own_key, algorithm, own_id = (
        (TOKEN_KEY.secret, "HS256", "k1") if signer == "cluster" else (KEY, "ES256", "e1")
    )
    payload = orjson.dumps(claims_of(signer, **changes))
    token = jwt.PyJWS().encode(payload, key or own_key, algorithm, {"kid": kid or own_id})
    return TokenCredentials(token.encode())


def forge(header: object, claims: object, secret: bytes | None = None) -> TokenCredentials:
    """Build a token that the library would refuse to create, with an optional HS256 signature."""

    def encode(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    signed = encode(orjson.dumps(header)) + b"." + encode(orjson.dumps(claims))
    signature = b"" if secret is None else hmac.digest(secret, signed, "sha256")
    return TokenCredentials(signed + b"." + encode(signature))


async def issue(rig: AccessRig, credentials: Any = None, lifetime_ms: int = 0) -> IssuedToken:
    identity = await rig.login(credentials or CertificateCredentials("ann"))
    assert isinstance(identity, Identity)
    issued = rig.access.issue_token(caller_at(identity=identity), lifetime_ms)
    assert isinstance(issued, IssuedToken)
    return issued


@pytest.mark.parametrize("signer", ["cluster", "external"])
@async_test
async def test_tokens_with_missing_or_wrong_claims_are_rejected(
    rig: AccessRig, signer: str
) -> None:
    assert await rig.outcome(sign(signer)) == "ann"
    wrong_key = b"x" * 64 if signer == "cluster" else OTHER_KEY
    wrong_values: list[object] = ["x", [], {}]
    cases: list[dict[str, Any]] = [
        *({name: None} for name in ("exp", "iat", "aud", "iss", "sub")),
        *({name: value} for name in ("exp", "iat", "aud", "iss", "sub") for value in wrong_values),
        {"exp": -1},  # This is within the allowed clock skew, which does not apply to the expiry.
        {"iat": -4_000, "exp": -3_600},
        {"iat": 300},
        {"nbf": 300},
        {"exp": limits.security.TOKEN_LIFETIME_MS_MAX // 1000 + 60},
        {"exp": 1e300},
        {"key": wrong_key},
        {"kid": "unknown"},
        {"padding": "x" * limits.security.AUTHORIZATION_BYTES_MAX},
    ]
    for changes in cases:
        assert await rig.outcome(sign(signer, **changes)) is REJECTED, changes


@async_test
async def test_a_token_cannot_choose_its_algorithm_or_key(rig: AccessRig) -> None:
    cluster, external = claims_of("cluster"), claims_of("external")
    assert (
        await rig.outcome(forge({"alg": "HS256", "kid": "k1"}, cluster, TOKEN_KEY.secret)) == "ann"
    )
    public = KEY.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    own_jwk = ECAlgorithm.to_jwk(OTHER_KEY.public_key(), as_dict=True)
    tokens = [
        *(forge({"alg": alg, "kid": "k1"}, cluster) for alg in ("none", "None", "HS256", None)),
        *(forge({"alg": alg, "kid": "e1"}, external) for alg in ("none", "None", "ES256", None)),
        forge({"alg": "HS256", "kid": "e1"}, external, public),
        forge({"alg": "HS256", "kid": "k1"}, external, TOKEN_KEY.secret),
        *(
            TokenCredentials(token.encode())
            for token in (
                jwt.encode(cluster, TOKEN_KEY.secret, "HS512", {"kid": "k1"}),
                jwt.encode(cluster, KEY, "ES256", {"kid": "e1"}),
                jwt.encode(external, OTHER_KEY, "ES256", {"kid": "e1", "jwk": own_jwk}),
            )
        ),
    ]
    for token in tokens:
        assert await rig.outcome(token) is REJECTED, token.token


@async_test
async def test_malformed_tokens_are_rejected_and_not_repeated(rig: AccessRig) -> None:
    header = {"alg": "HS256", "kid": "k1"}
    nested = base64.urlsafe_b64encode(b"[" * 5_000).rstrip(b"=")
    tokens = [
        *map(TokenCredentials, (b"", b"secret", b"secret.secret.secret", b"\xff.\xff.\xff")),
        TokenCredentials(nested + b".e30."),
        forge(["secret"], {}),
        forge(header, ["secret"]),
        forge({"alg": ["secret"], "kid": "k1"}, claims_of("cluster")),
        forge({"alg": "HS256", "kid": ["secret"]}, claims_of("cluster")),
        forge(header | {"crit": ["secret"]}, claims_of("cluster"), TOKEN_KEY.secret),
        forge({"alg": "HS256"}, claims_of("cluster", auth_version="secret")),
    ]
    for token in tokens:
        failure = await rig.login(token)
        assert isinstance(failure, Failure)
        assert failure.kind is REJECTED
        assert "secret" not in failure.reason


@async_test
async def test_a_cached_token_and_its_login_expire(
    rig: AccessRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    issued = await issue(rig, lifetime_ms=30_000)
    token = TokenCredentials(issued.token.encode())
    identity = await rig.login(token)
    assert isinstance(identity, Identity)
    monkeypatch.setattr(clock, "wall_ms", lambda: issued.expires_ms)
    assert await rig.outcome(token) is REJECTED
    assert isinstance(rig.access.rights_of(caller_at(identity=identity)), Failure)


@async_test
async def test_a_node_with_a_wrong_clock_does_not_report_credentials_as_expired(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_suspect = False
    with closing((rig := AccessRig(tmp_path, is_clock_suspect=lambda: is_suspect)).access):
        issued = await issue(rig, lifetime_ms=30_000)
        token = TokenCredentials(issued.token.encode())
        identity = await rig.login(token)
        assert isinstance(identity, Identity)
        is_suspect = True
        assert await rig.outcome(token) == identity.user
        failures = [rig.access.issue_token(caller_at(identity=identity))]
        monkeypatch.setattr(clock, "wall_ms", lambda: issued.expires_ms)
        certificate = CertificateCredentials(identity.user, issued.expires_ms)
        results = [
            *failures,
            await rig.login(token),
            await rig.login(certificate),
            rig.access.rights_of(caller_at(identity=identity)),
        ]
        assert [r.kind for r in results if isinstance(r, Failure)] == [ErrorKind.UNAVAILABLE] * 4
        assert await rig.outcome(TokenCredentials(b"malformed")) is REJECTED


@async_test
async def test_a_token_cannot_outlive_the_setting_or_the_token_that_requested_it(
    rig: AccessRig,
) -> None:
    longest = await issue(rig, lifetime_ms=1 << 60)
    assert longest.expires_ms <= time.time() * 1000 + limits.security.TOKEN_LIFETIME_MS
    first = await issue(rig, lifetime_ms=300_000)
    second = await issue(rig, TokenCredentials(first.token.encode()))
    assert second.expires_ms == first.expires_ms
    assert isinstance(rig.access.issue_token(caller_at()), Failure)


@pytest.mark.parametrize(
    "revocation",
    [
        {"users": ()},
        {"users": (User("ann", credentials_version=6),)},
        {"token_keys": (TokenKey("k2", b"t" * 64),)},
    ],
)
@async_test
async def test_a_revocation_ends_a_cached_token_and_its_login(
    rig: AccessRig, revocation: dict[str, Any]
) -> None:
    token = TokenCredentials((await issue(rig)).token.encode())
    rig.change(token_keys=(TokenKey("k2", b"t" * 64), TOKEN_KEY))  # A rotation keeps it valid.
    identity = await rig.login(token)
    assert isinstance(identity, Identity)
    rig.change(**revocation)
    assert await rig.outcome(token) is REJECTED
    assert isinstance(rig.access.rights_of(caller_at(identity=identity)), Failure)


@async_test
async def test_a_node_with_older_users_asks_for_a_retry_only_for_a_new_token(
    rig: AccessRig,
) -> None:
    assert await rig.outcome(sign("cluster", kid="k2", auth_version=6)) is ErrorKind.UNAVAILABLE
    assert await rig.outcome(sign("cluster", kid="k2", auth_version=6, iat=-60)) is REJECTED


@async_test
async def test_unknown_key_ids_cause_one_fetch_per_interval(rig: AccessRig, issuer: Issuer) -> None:
    tokens = [sign("external"), *(sign("external", kid=f"forged{n}") for n in range(20))]
    assert await asyncio.gather(*map(rig.outcome, tokens)) == ["ann", *[REJECTED] * 20]
    issuer.keys["e2"] = OTHER_KEY
    rotated = sign("external", OTHER_KEY, "e2")
    assert await rig.outcome(rotated) is REJECTED
    assert issuer.fetches == 1
    rig.now_ms += limits.security.JWKS_RETRY_MS
    assert await rig.outcome(rotated) == "ann"


@async_test
async def test_a_key_that_the_issuer_withdraws_is_dropped(rig: AccessRig, issuer: Issuer) -> None:
    assert await rig.outcome(sign("external")) == "ann"
    issuer.keys = {"e2": OTHER_KEY}
    rig.now_ms += limits.security.JWKS_REFRESH_MS
    await wait_until(
        lambda: isinstance(rig.access.authenticate(sign("external"), caller_at()), Failure),
        "the refresh",
    )


@async_test
async def test_keys_outlast_a_short_failure_of_the_issuer(rig: AccessRig, issuer: Issuer) -> None:
    assert await rig.outcome(sign("external")) == "ann"
    issuer.body = b"<html>"
    rig.now_ms += limits.security.JWKS_REFRESH_MS
    assert await rig.outcome(sign("external", kid="e2")) is ErrorKind.UNAVAILABLE
    assert await rig.outcome(sign("external")) == "ann"
    rig.now_ms += limits.security.JWKS_AGE_MS_MAX
    assert await rig.outcome(sign("external")) is ErrorKind.UNAVAILABLE
    assert await rig.outcome(sign("cluster")) == "ann"
    assert rig.access.stats().jwks_failures == 2
