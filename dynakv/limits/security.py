"""Limits of TLS, authentication, authorization, the audit log and encryption at rest."""

from typing import Final

# The longest `authorization` header or token. Tokens of external issuers can list many groups.
AUTHORIZATION_BYTES_MAX: Final = 8 << 10

# The request of a gRPC method that needs no credentials, with its large headers.
PUBLIC_CALL_BYTES_MAX: Final = 32 << 10

# For this long, the gRPC calls of a connection reuse a login if their credentials and the cluster's
# users are the same. That saves about 5 us per call.
LOGIN_REUSE_MS: Final = 1_000

# A node without authentication checks at this interval whether its cluster has users.
USERS_CHECK_INTERVAL_MS: Final = 5_000

# The length of a new password. The minimum follows NIST SP 800-63B.
PASSWORD_BYTES_MIN: Final = 8
PASSWORD_BYTES_MAX: Final = 1_024

# The default cost of argon2id, which is the one that OWASP recommends.
PASSWORD_MEMORY_KIB: Final = 19 << 10
PASSWORD_ITERATIONS: Final = 2

# The range of the `auth.password_memory_kib` setting. The minimum is that of argon2.
PASSWORD_MEMORY_KIB_MIN: Final = 8
PASSWORD_MEMORY_KIB_MAX: Final = 1 << 20

# The highest allowed `auth.password_iterations` setting.
PASSWORD_ITERATIONS_MAX: Final = 32

# Passwords that wait for the one thread that runs argon2, in total and from one client host.
PENDING_PASSWORDS_MAX: Final = 256
PENDING_PASSWORDS_PER_HOST_MAX: Final = 32

# Wrong passwords from one host for one user name: a burst, and then one per interval.
USER_FAILURES_BURST: Final = 10
USER_FAILURE_INTERVAL_MS: Final = 2_000

# Wrong passwords from one host for all user names together.
HOST_FAILURES_BURST: Final = 100
HOST_FAILURE_INTERVAL_MS: Final = 500

# Each of these tables drops its oldest entry at this size: accepted passwords, rejected passwords,
# verified tokens, recently audited logins, and the keys of a rate limiter.
TABLE_ENTRIES_MAX: Final = 4_096

# The default lifetime of the cluster's tokens.
TOKEN_LIFETIME_MS: Final = 3_600_000

# The lowest allowed `auth.token_lifetime_ms` setting. The times in a token are whole seconds.
TOKEN_LIFETIME_MS_MIN: Final = 2_000

# No token is accepted if its `exp` is more than this after its `iat`.
TOKEN_LIFETIME_MS_MAX: Final = 24 * 3_600_000

# The `iat` and `nbf` of a token may be this far in the future, because clocks differ.
TOKEN_CLOCK_SKEW_MS: Final = 30_000

# For this long after a token was issued, a node that has older users than the issuing node reports
# that it is unavailable instead of rejecting the token.
TOKEN_PROPAGATION_MS: Final = 10_000

# A cached token is verified again after this time.
TOKEN_RECHECK_MS: Final = 60_000

# The keys of an external issuer are fetched again when they are this old.
JWKS_REFRESH_MS: Final = 300_000

# While the issuer is unreachable, its keys are used until they are this old.
JWKS_AGE_MS_MAX: Final = 3_600_000

# The shortest time between two fetches, so that forged key IDs cannot overload the issuer.
JWKS_RETRY_MS: Final = 5_000

# The timeout of a fetch.
JWKS_TIMEOUT_MS: Final = 5_000

# The default size at which an audit file is rotated, and the default number of older files.
AUDIT_FILE_BYTES_MAX: Final = 100 << 20
AUDIT_BACKUPS: Final = 10

# Records that wait to be written to one audit file. Only administrative changes may use the second
# half.
AUDIT_QUEUE_BYTES_MAX: Final = 16 << 20

# Repeated logins of one user from one host are recorded once in this interval, because gRPC and
# HTTP clients send their credentials with every request.
AUDIT_LOGIN_INTERVAL_MS: Final = 60_000

# Records of one kind that one user or host can cause: a burst, and then one per interval.
AUDIT_CALLER_BURST: Final = 200
AUDIT_CALLER_INTERVAL_MS: Final = 1_000

# Records of one kind that all callers together can cause.
AUDIT_TOTAL_BURST: Final = 5_000
AUDIT_TOTAL_INTERVAL_MS: Final = 50

# The records over these limits are counted, and the counts are written after this delay.
AUDIT_SUMMARY_DELAY_MS: Final = 10_000

# The callers that one such summary names.
AUDIT_SUMMARY_CALLERS_MAX: Final = 64

# Administrative changes that a user without `admin` on the cluster may request from one node. The
# audit log records every change, so an unlimited number would push older records out of its files.
USER_CHANGES_BURST: Final = 1_000
USER_CHANGE_INTERVAL_MS: Final = 100

# Longer names and keys in an audit record are truncated.
AUDIT_TEXT_LENGTH_MAX: Final = 256

# The keys that one record of data access lists.
AUDIT_KEYS_MAX: Final = 256

# The range of the `audit.file_bytes_max` setting, and the highest allowed `audit.backups` setting.
AUDIT_FILE_BYTES_MIN: Final = 1 << 20
AUDIT_FILE_BYTES_HARD_MAX: Final = 1 << 40
AUDIT_BACKUPS_MAX: Final = 1_000

# An audit file is written and synced at most once in this interval.
AUDIT_WRITE_INTERVAL_MS: Final = 100

# A node that stops waits this long for its audit records to be written.
AUDIT_FLUSH_MS: Final = 2_000

# A node checks at this interval whether its key and password files are world-readable.
SECRET_FILES_CHECK_INTERVAL_MS: Final = 2_000
