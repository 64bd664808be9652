"""The implementation of `interfaces.AccessControl`, which documents the methods.

It combines the cluster's current users with the checks in `passwords.py` and `tokens.py`, and
reports their outcomes to the audit log. Only a node with authentication imports this module.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from dynakv import clock, limits
from dynakv.core.auth.model import AuthState, Identity, LoginMethod, Permission
from dynakv.core.auth.rights import NO_USERS, NOT_LOGGED_IN, Policy, Rights
from dynakv.core.auth.stats import AccessStats
from dynakv.core.caller import Caller
from dynakv.core.topology.failures import retryable_if_outdated
from dynakv.errors import ErrorKind, Failure
from dynakv.security import tokens
from dynakv.security.audit import AuditEvent, AuditLog, AuditOptions
from dynakv.security.credentials import (
    CertificateCredentials,
    Credentials,
    IssuedToken,
    LoginResult,
    PasswordCredentials,
    TokenCredentials,
    parse_authorization,
)
from dynakv.security.passwords import DEFAULT_COST, PasswordCost, PasswordVerifier
from dynakv.security.rate_limit import BoundedTable, RateLimiter, host_of

_BAD_CERTIFICATE: Final = Failure(
    ErrorKind.UNAUTHENTICATED,
    "the client certificate has expired, or its common name is not a user of this cluster",
)
_TOO_MANY_CHANGES: Final = Failure(
    ErrorKind.EXHAUSTED,
    "nothing was done: a user without admin on the cluster may make one administrative change in"
    f" {limits.security.USER_CHANGE_INTERVAL_MS} ms on average. Retry later",
)
_WRONG_CLOCK: Final = Failure(
    ErrorKind.UNAVAILABLE,
    "nothing was done: this node cannot check or set expiry times of credentials, because its clock"
    " is out of sync. Use another node",
)
_METHODS: Final = {
    PasswordCredentials: LoginMethod.PASSWORD,
    TokenCredentials: LoginMethod.TOKEN,
    CertificateCredentials: LoginMethod.CERTIFICATE,
}
_TEXT_MAX: Final = limits.security.AUDIT_TEXT_LENGTH_MAX


class AccessOptions(NamedTuple):
    """The settings of authentication and of the audit log."""

    password_cost: PasswordCost = DEFAULT_COST
    token_lifetime_ms: int = limits.security.TOKEN_LIFETIME_MS
    external_issuer: tokens.ExternalIssuer | None = None
    audit: AuditOptions | None = None
    # Returns True while the node's wall clock appears to be wrong.
    is_clock_suspect: Callable[[], bool] = lambda: False
    # Returns True while the node may have missed a change to the users or roles.
    may_have_old_layout: Callable[[], bool] = lambda: False


class AccessService:
    """Authentication, authorization and auditing for one node. Use it only in the event loop."""

    def __init__(
        self,
        node_id: str,
        get_state: Callable[[], AuthState | None],
        options: AccessOptions,
        monotonic_ms: Callable[[], int] = clock.mono_ms,
    ) -> None:
        """Check callers against the users that `get_state` returns at the time of each request.

        Raises:
            UsageError: The audit log cannot be opened.
        """
        self._get_state = get_state
        self._is_clock_suspect = options.is_clock_suspect
        self._may_have_old_layout = options.may_have_old_layout
        self._token_lifetime_ms = options.token_lifetime_ms
        self._monotonic_ms = monotonic_ms
        self._cached_policy = Policy(None)
        self._audit = options.audit and AuditLog(options.audit, node_id, monotonic_ms)
        self.audited_keyspaces = options.audit.keyspaces if options.audit else frozenset()
        self._passwords = PasswordVerifier(options.password_cost)
        self._tokens = tokens.TokenVerifier(options.external_issuer, monotonic_ms)
        # The monotonic time until which the same login is not audited again.
        self._audited_logins: BoundedTable[tuple[object, ...], int] = BoundedTable()
        self._authentications: Counter[tuple[str, str]] = Counter()
        self._denials = 0
        self._change_limit = RateLimiter(
            limits.security.USER_CHANGES_BURST, limits.security.USER_CHANGE_INTERVAL_MS
        )

    def close(self) -> None:
        """Stop the threads, after they have written the queued audit records."""
        self._passwords.close()
        if self._audit is not None:
            self._audit.close()

    def stats(self) -> AccessStats:
        """Return the counters for the node's metrics."""
        audit, issuer_keys = self._audit, self._tokens.issuer_keys
        return AccessStats(
            authentications=dict(self._authentications),
            denials=self._denials,
            jwks_failures=issuer_keys.failed_fetches if issuer_keys else 0,
            audit_records={e.value: audit.records[e] for e in AuditEvent} if audit else {},
            audit_suppressed=audit.suppressed if audit else 0,
            audit_failed=audit.failed if audit else 0,
        )

    # --- Authentication ----------------------------------------------------------------------

    def authenticate_request(
        self, header: bytes | None, certificate: CertificateCredentials | None, caller: Caller
    ) -> LoginResult | asyncio.Future[LoginResult]:
        """Authenticate by the `authorization` header or, if there is none, by the certificate."""
        if header is not None:
            credentials: Credentials | Failure = parse_authorization(header)
        else:
            credentials = NOT_LOGGED_IN if certificate is None else certificate
        if isinstance(credentials, Failure):
            return self._report_login(None, caller, credentials)
        return self.authenticate(credentials, caller)

    def authenticate(
        self, credentials: Credentials, caller: Caller
    ) -> LoginResult | asyncio.Future[LoginResult]:
        """Check credentials, and audit the outcome."""
        outcome = self._check(credentials, caller)
        if not isinstance(outcome, asyncio.Task):
            return self._report_login(credentials, caller, outcome)
        # The outcome is audited even if the client has disconnected and the API cancels its future.
        return asyncio.shield(self._finish_login(credentials, caller, outcome))

    def _check(
        self, credentials: Credentials, caller: Caller
    ) -> LoginResult | asyncio.Task[LoginResult] | asyncio.Task[None]:
        policy = self._policy()
        if policy.state is None:
            return NO_USERS
        if isinstance(credentials, TokenCredentials):
            outcome = self._tokens.verify(credentials.token, policy, clock.wall_ms())
            is_untimely = outcome in tokens.TIME_FAILURES
            return _WRONG_CLOCK if is_untimely and self._is_clock_suspect() else outcome
        if isinstance(credentials, PasswordCredentials):
            host = host_of(caller.source)
            return self._passwords.verify(credentials, host, policy, self._monotonic_ms())
        user = policy.users.get(credentials.user)
        if user is None or 0 < credentials.expires_ms <= clock.wall_ms():
            return _WRONG_CLOCK if user and self._is_clock_suspect() else _BAD_CERTIFICATE
        return Identity(
            user.name, LoginMethod.CERTIFICATE, user.credentials_version, credentials.expires_ms
        )

    async def _finish_login(
        self, credentials: Credentials, caller: Caller, task: Awaitable[LoginResult | None]
    ) -> LoginResult:
        result = await task
        while result is None:  # The issuer's keys were fetched.
            outcome = self._check(credentials, caller)
            result = await outcome if isinstance(outcome, asyncio.Task) else outcome
        if isinstance(result, Identity):  # The password may have changed in the meantime.
            rights = self._policy().rights_of(result, clock.wall_ms())
            result = rights if isinstance(rights, Failure) else result
        return self._report_login(credentials, caller, result)

    def _report_login(
        self, credentials: Credentials | None, caller: Caller, result: LoginResult
    ) -> LoginResult:
        audit = self._audit
        if isinstance(result, Identity):
            self._authentications[result.method, "ok"] += 1
            if audit is not None:
                now_ms = self._monotonic_ms()
                key = (result.user, host_of(caller.source), result.method, caller.api)
                if self._audited_logins.get(key, now_ms) <= now_ms:
                    self._audited_logins.put(key, now_ms + limits.security.AUDIT_LOGIN_INTERVAL_MS)
                    audit.record(AuditEvent.LOGIN, caller, result.user, {"method": result.method})
            return result
        method = "none" if credentials is None else _METHODS[type(credentials)]
        self._authentications[method, result.kind.value] += 1
        if audit is not None:
            fields = {"method": method, "error": result.kind.value, "reason": result.reason}
            audit.record(AuditEvent.LOGIN_FAILED, caller, self._claimed_user(credentials), fields)
        if credentials is None or result.kind is not ErrorKind.UNAUTHENTICATED:
            return result
        # Only the response changes. The attempt has been throttled and audited like any other.
        return retryable_if_outdated(result, is_outdated=self._may_have_old_layout())

    def _claimed_user(self, credentials: Credentials | None) -> str | None:
        """Return the name for a failed login. An unknown name may be a misplaced password."""
        if isinstance(credentials, CertificateCredentials):
            return credentials.user[:_TEXT_MAX]
        if (
            isinstance(credentials, PasswordCredentials)
            and credentials.user in self._policy().users
        ):
            return credentials.user
        return None

    def issue_token(self, caller: Caller, lifetime_ms: int = 0) -> IssuedToken | Failure:
        """Sign a token for the caller, and audit that."""
        if failure := self.authorize(caller, "issue_token", None):
            return failure
        identity, state = caller.identity, self._policy().state
        assert identity is not None
        if state is None or not state.token_keys:
            return Failure(ErrorKind.PRECONDITION, "the cluster has no key for signing tokens")
        if self._is_clock_suspect():
            return _WRONG_CLOCK
        if not 0 < lifetime_ms < self._token_lifetime_ms:
            lifetime_ms = self._token_lifetime_ms
        now_ms = clock.wall_ms()
        # A stolen token would otherwise be renewable forever.
        expires_ms = min(now_ms + lifetime_ms, identity.expires_ms or now_ms + lifetime_ms)
        issued = tokens.issue_token(identity, state, now_ms, expires_ms)
        self._record(AuditEvent.TOKEN_ISSUED, caller, {"expires_ms": issued.expires_ms})
        return issued

    async def hash_password(self, password: bytes, requester: str = "") -> str | Failure:
        """Return the hash for `User.password_hash`, or a failure if the length is not allowed."""
        return await self._passwords.hash(password, requester)

    # --- Authorization -----------------------------------------------------------------------

    def rights_of(self, caller: Caller) -> Rights | Failure:
        """Return the caller's current rights, or the reason why it counts as not logged in."""
        rights = self._policy().rights_of(caller.identity, clock.wall_ms())
        if isinstance(rights, Failure) and caller.identity and caller.identity.expires_ms:
            return _WRONG_CLOCK if self._is_clock_suspect() else rights
        return rights

    def authorize(
        self,
        caller: Caller,
        operation: str,
        permission: Permission | None,
        keyspace: str | None = None,
        keys: Iterable[bytes] = (b"",),
    ) -> Failure | None:
        """Return and audit a failure unless the caller has the permission."""
        rights = self.rights_of(caller)
        if isinstance(rights, Failure):
            failure: Failure | None = rights
        else:
            failure = None if permission is None else rights.check(permission, keyspace, keys)
        return failure and self.audit_denial(caller, operation, failure, keyspace)

    def limit_change(self, caller: Caller, operation: str) -> Failure | None:
        """Count a permitted administrative change. Audit and return a failure if it is too many."""
        rights, now_ms = self.rights_of(caller), self._monotonic_ms()
        if isinstance(rights, Failure):
            return rights
        if rights.check(Permission.ADMIN) is None:
            return None
        if not self._change_limit.allows(rights.user, now_ms):
            self.audit_denial(caller, operation, _TOO_MANY_CHANGES)
            return _TOO_MANY_CHANGES
        self._change_limit.take(rights.user, now_ms)
        return None

    def _policy(self) -> Policy:
        state = self._get_state()
        if state is not self._cached_policy.state:
            self._cached_policy = Policy(state)
        return self._cached_policy

    # --- Auditing ----------------------------------------------------------------------------

    def audit_denial(
        self, caller: Caller, operation: str, failure: Failure, keyspace: str | None = None
    ) -> Failure:
        """Count and audit a denial, and return the failure for the client."""
        self._denials += 1
        fields = {
            "operation": operation[:_TEXT_MAX],
            "keyspace": keyspace and keyspace[:_TEXT_MAX],
            "error": failure.kind.value,
            "reason": failure.reason[:_TEXT_MAX],
        }
        self._record(AuditEvent.DENIED, caller, fields)
        if failure.kind is not ErrorKind.DENIED:
            return failure
        return retryable_if_outdated(failure, is_outdated=self._may_have_old_layout())

    def audit_change(
        self,
        caller: Caller,
        operation: str,
        details: Mapping[str, object] | None = None,
        failure: Failure | None = None,
    ) -> None:
        """Audit an administrative change and its outcome."""
        fields = {
            "operation": operation,
            "details": dict(details or {}),
            "error": failure and failure.kind.value,
            "reason": failure and failure.reason[:_TEXT_MAX],
        }
        self._record(AuditEvent.CHANGE, caller, fields)

    def audit_data(
        self, caller: Caller, operation: str, keyspace: str, keys: Sequence[bytes]
    ) -> None:
        """Audit a permitted access to keys."""
        fields = {
            "operation": operation,
            "keyspace": keyspace,
            "key_count": len(keys),
            "keys": [key[:_TEXT_MAX] for key in keys[: limits.security.AUDIT_KEYS_MAX]],
        }
        self._record(AuditEvent.DATA_ACCESS, caller, fields)

    def _record(self, event: AuditEvent, caller: Caller, fields: Mapping[str, object]) -> None:
        if self._audit is not None:
            user = None if caller.identity is None else caller.identity.user
            self._audit.record(event, caller, user, fields)
