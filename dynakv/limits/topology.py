"""Limits on keyspaces and cluster membership, and the pacing of cluster metadata changes."""

from typing import Final

KEYSPACE_NAME_BYTES_MAX: Final = 64

# Every node and client keeps the placement of every keyspace in memory.
KEYSPACES_MAX: Final = 64

# The text that identifies the backup from which a staging keyspace is being restored.
RESTORE_SOURCE_BYTES_MAX: Final = 256

# The highest Redis database number for SELECT. There is one number for each possible keyspace.
REDIS_DB_MAX: Final = KEYSPACES_MAX - 1

# The highest replication factor (N).
REPLICAS_MAX: Final = 16

# Nodes in one cluster.
MEMBERS_MAX: Final = 256

# Shard groups in one keyspace.
GROUPS_MAX: Final = 4096

# An encoded layout must fit easily into one storage transaction and one bulk frame.
LAYOUT_BYTES_MAX: Final = 4 << 20

# Users and roles are part of the layout. With these limits, they take less than half of it.
USERS_MAX: Final = 500
ROLES_MAX: Final = 500
USER_NAME_BYTES_MAX: Final = 128  # The limit applies to role names too.
USER_ROLES_MAX: Final = 16
ROLE_GRANTS_MAX: Final = 64
GRANT_PREFIX_BYTES_MAX: Final = 256
ROLES_BYTES_MAX: Final = 512 << 10  # All roles with their grants, encoded.

# The key that signs the cluster's tokens, and the previous keys that still verify them.
TOKEN_KEYS_MAX: Final = 4

# A node repeats its proposal of the first admin, or of an admin reset, after this pause.
ADMIN_PROPOSAL_RETRY_MS: Final = 250

# The highest weight of a node.
WEIGHT_MAX: Final = 64

# Virtual nodes on the ring for each unit of a node's weight.
VNODES_PER_WEIGHT: Final = 128

# The limit applies to region names too.
ZONE_BYTES_MAX: Final = 64

NODE_ID_BYTES_MAX: Final = 64

# Members of the meta group. Five members tolerate the loss of two.
META_REPLICAS_MAX: Final = 5

# A ring change waits this long for a future member of the meta group that is down, and then chooses
# among the members that are up. The wait is longer than a normal restart.
META_MOVE_WAIT_MS: Final = 30_000

# Shard groups of one keyspace that move at the same time. Each of them has one more replica to
# write to.
GROUPS_IN_TRANSITION_MAX: Final = 32

# The rebalancer checks at this interval whether a ring change can take its next step.
REBALANCE_POLL_MS: Final = 100

# A new replica checks at this interval whether it can start to stream more shard groups.
STREAMING_POLL_MS: Final = 100

# Shard groups whose streaming session is running or queued.
STREAMING_GROUPS_MAX: Final = 8

# Requests for an unknown keyspace that may wait while the node checks whether a peer has a newer
# layout.
UNKNOWN_KEYSPACE_REQUESTS_MAX: Final = 1_000

# Cluster metadata changes that may wait at the meta leader, and layouts that may wait on any node
# to be persisted.
QUEUED_CHANGES_MAX: Final = 16

# If a peer supplies no valid layout for the epoch that it reports, that epoch is ignored for this
# long. The layout is then fetched again, because it may have been damaged only in transit.
REJECTED_LAYOUT_RETRY_MS: Final = 10_000

# Rows of dropped keyspaces that one transaction removes.
CLEANUP_ROWS_MAX: Final = 1_000

# Pause after each cleanup transaction, because each search for such rows flushes the commit log.
CLEANUP_PAUSE_MS: Final = 250

# A member discards a join request that the joining node has not repeated within this time.
JOIN_REQUEST_TTL_MS: Final = 5_000

# A joining node repeats its join request at this interval.
JOIN_REQUEST_INTERVAL_MS: Final = 1_000

# The timeout of a change of the keyspaces or members, unless the caller sets one. It is long
# because several nodes must write to disk.
CHANGE_TIMEOUT_MS: Final = 10_000

# The name of the last backup, which is part of the layout.
BACKUP_NAME_BYTES_MAX: Final = 128
