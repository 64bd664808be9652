"""The problems of Raft groups that `dynakv-admin status` reports.

The cluster's metadata lists the Raft groups, and the members of each group report its leader. A
group counts as having a leader even if the caller cannot reach the leader, because clients
elsewhere may still reach it. A group without a leader serves no requests, no matter how many of its
replicas are up.
"""

from collections.abc import Iterator

from dynakv.reports.replies import ClusterReplies
from dynakv.v1 import raft_pb2, ring_pb2


def describe_leaderless_groups(
    cluster: ClusterReplies, layout: ring_pb2.GetRingStateResponse
) -> list[str]:
    """Return a message for each keyspace that has Raft groups in which no member knows a leader."""
    with_leader = {
        (group_state.keyspace, group_state.group)
        for _, group_state in _reported_groups(cluster)
        if group_state.leader
    }
    messages = []
    for keyspace in layout.keyspaces:
        if keyspace.mode == ring_pb2.MODE_RAFT:
            count = sum(
                (keyspace.name, group) not in with_leader for group in range(len(keyspace.groups))
            )
            if count:
                subject = (
                    f"{count} of {len(keyspace.groups)} Raft groups of keyspace {keyspace.name}"
                )
                messages.append(f"{subject} have no leader")
    return messages


def _reported_groups(cluster: ClusterReplies) -> Iterator[tuple[str, raft_pb2.RaftGroup]]:
    """Yield (node ID, group state) for every Raft group that a node has reported.

    A node that was queried at two addresses appears twice.
    """
    for reply in cluster.replies.values():
        if reply.raft is not None:
            for group_state in reply.raft.groups:
                yield reply.raft.node_id, group_state
