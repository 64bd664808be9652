"""Timing of heartbeats, of SWIM gossip and of rollback detection."""

from typing import Final

# Checks in each heartbeat interval. A peer that is down gets a heartbeat at every check.
CHECKS_PER_HEARTBEAT: Final = 10

# If the local process was paused for this long, the node does not count the silence against its
# peers.
LOCAL_PAUSE_MS: Final = 1_000

# Interval between SWIM probes. Each probe goes to a different member.
PROBE_INTERVAL_MS: Final = 1_000

# After this time without an ack, the node probes indirectly until the next probe is due.
PROBE_TIMEOUT_MS: Final = 500

# Members that probe on this node's behalf. With 5 % packet loss, all three fail in 0.6 % of cases.
INDIRECT_PROBES: Final = 3

# Suspicion timeout when all confirmations have arrived. A refutation reaches 200 nodes in 2 s.
SUSPICION_MS_MIN: Final = 4_000

# Suspicion timeout without confirmations, when the suspecting node may itself be cut off.
SUSPICION_MS_MAX: Final = 12_000

# The worst local health score (Lifeguard). A node with this score waits nine times as long.
LOCAL_HEALTH_MAX: Final = 8

# Total size of the rumors in one message: about 16 of them, so that the message stays one packet.
RUMOR_BYTES_MAX: Final = 512

# Size of a rumor without its two node IDs.
RUMOR_OVERHEAD_BYTES: Final = 8

# Members whose statistics one ping or ack carries, including the sender. Each takes about 40 bytes
# and its node ID.
STATS_REPORTS_MAX: Final = 8

# Statistics that are older than a year are reported with this age.
STATS_AGE_MS_MAX: Final = 365 * 24 * 3_600_000

# A rumor is sent this many times for each bit of the number of members.
RETRANSMIT_MULTIPLIER: Final = 2

# Interval between messages that are sent only to spread rumors.
GOSSIP_INTERVAL_MS: Final = 200

# Members that receive such a message in each interval.
GOSSIP_FANOUT: Final = 2

# Interval between exchanges of the complete gossip state with one other member.
PUSH_PULL_INTERVAL_MS: Final = 30_000

# Each exchange happens up to 1/N of the interval early, so that the nodes do not all exchange at
# once.
PUSH_PULL_JITTER_DIVISOR: Final = 4

# To detect rollbacks, a node persists at this interval each peer's run (the ID of its current
# process) and commit sequence number.
PEER_STATE_PERSIST_MS: Final = 1_000

# Earlier runs (process lifetimes) that a node records on its own disk. For an older run, the node
# cannot determine whether it has lost data.
RUNS_KEPT: Final = 64

# If peers report this many times that an earlier run of this node is still committing, that run is
# a second process with the same node ID.
DUPLICATE_EVIDENCE_STEPS: Final = 3

# Minimum time between two reports that count towards `DUPLICATE_EVIDENCE_STEPS`.
DUPLICATE_EVIDENCE_GAP_MS: Final = 1_000

# A node persists the current time this many times per maximum downtime, so that it can measure its
# downtime after a restart.
ALIVE_MARKS_PER_DOWNTIME: Final = 100

# The node persists that time at least once a minute.
ALIVE_MARK_INTERVAL_MS_MAX: Final = 60_000
