"""Detection of Raft groups that have no leader because replicas have lost their data.

A replica that has lost its data keeps asking the other replicas to admit it again. Each replica
therefore knows which of the others are in that state, without any further message. The node uses
this only to reject requests early and with a useful message.
"""

from dynakv.core.topology.layout import NodeId, majority
from dynakv.node.multiraft.group import GroupId
from dynakv.node.multiraft.host import RaftHost


def find_lost_replicas(host: RaftHost, node_id: str, group_id: GroupId) -> list[str]:
    """Return the replicas of a group that lost data and wait for a leader to admit them again.

    `node_id` is the node that runs `host`. It comes first if it is one of them.
    """
    placement, group = host.placement(group_id[0]), host.groups.get(group_id)
    if placement is None or (group is not None and group.leader is not None):
        return []
    is_lost = group is None and host.is_recovering(group_id)
    number = group_id[1]
    peers = [
        node
        for node in host.waiting_peers.get(group_id, ())
        if node in placement.replicas[number] and not placement.is_joining(number, NodeId(node))
    ]
    return [node_id, *peers] if is_lost else peers


def has_lost_majority(host: RaftHost, group_id: GroupId, lost: list[str]) -> bool:
    """Return True if the replicas other than `lost` are too few to elect a leader."""
    placement = host.placement(group_id[0])
    if placement is None or not lost:
        return False
    number = group_id[1]
    voters = [n for n in placement.replicas[number] if not placement.is_joining(number, n)]
    # A replica that is leaving the group may still be a voter.
    transition = placement.transitions.get(number)
    voters = list(dict.fromkeys([*voters, *(transition.previous_replicas if transition else ())]))
    return sum(node not in lost for node in voters) < majority(len(voters))
