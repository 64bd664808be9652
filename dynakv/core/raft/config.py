"""Settings of a Raft group. All members use the same settings, except for `member_id`.

The defaults are the ones that a DynaKV node uses. The tests that run etcd's scenarios override them
with etcd's defaults.
"""

from msgspec import Struct

from dynakv import limits
from dynakv.core.raft.messages import APPLY_THREAD, NO_MEMBER, MemberId


class RaftConfig(Struct, frozen=True, gc=False):
    """The settings of one Raft member.

    Times are in ticks, whose length the calling code chooses. Sizes are measured with
    `log.entry_bytes`, unless a comment says that only payloads count.
    """

    member_id: MemberId
    # Each election timeout is drawn at random from [election_ticks, 2 * election_ticks).
    election_ticks: int = limits.raft.ELECTION_TICKS
    heartbeat_ticks: int = limits.raft.HEARTBEAT_TICKS
    # Hold a pre-vote before incrementing the term (dissertation, section 9.6).
    pre_vote: bool = True
    # A leader that cannot reach a quorum steps down, and a follower with a live leader ignores vote
    # requests.
    check_quorum: bool = True
    step_down_on_removal: bool = True
    # Serve reads from the leader's lease, without a round of heartbeats. This relies on bounded
    # clock drift and requires `check_quorum`.
    read_leases: bool = False
    # Send a new commit index to followers immediately instead of with the next append or heartbeat.
    eager_commits: bool = False
    # Send a heartbeat even to followers that were sent an append during the last interval.
    eager_heartbeats: bool = False
    forward_proposals: bool = True  # followers forward proposals to the leader
    # Reject a proposed membership change if another one is pending, or if it does not match the
    # current (joint or simple) configuration.
    validate_changes: bool = True
    # Reject membership changes until the leader has committed an entry of its own term.
    changes_need_own_commit: bool = True
    # Issue storage work as messages instead of waiting for `advance` (see `raw_node.py`).
    async_storage: bool = False
    message_bytes_max: int = limits.raft.MESSAGE_BYTES_MAX  # entries in one append message
    committed_bytes_max: int = limits.raft.COMMITTED_BYTES_MAX  # entries being applied at once
    # Limit on the payloads that a leader has appended but not yet applied.
    uncommitted_bytes_max: int = limits.raft.UNCOMMITTED_BYTES_MAX
    # Limit on unacknowledged appends per follower.
    inflight_messages_max: int = limits.raft.INFLIGHT_MESSAGES_MAX
    # Limit on the payloads of unacknowledged appends per follower. 0 means no limit.
    inflight_bytes_max: int = limits.raft.INFLIGHT_BYTES_MAX
    # Limit on reads that wait for a quorum or for the leader's first commit.
    reads_max: int = limits.raft.READS_MAX

    def __post_init__(self) -> None:
        """Assert that the settings are consistent.

        Operators cannot set these values individually, so a failure here is a programming error.
        """
        assert NO_MEMBER < self.member_id < APPLY_THREAD, self.member_id
        assert 0 < self.heartbeat_ticks < self.election_ticks, "need 0 < heartbeat < election ticks"
        assert self.inflight_messages_max > 0
        assert not self.read_leases or self.check_quorum, "read_leases requires check_quorum"
