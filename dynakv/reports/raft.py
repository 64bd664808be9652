"""The state of the Raft groups, combined from the responses of their members."""

from msgspec import Struct

from dynakv.v1 import raft_pb2 as pb

# The response or an error message, by node ID.
RaftResponses = dict[str, pb.ListRaftGroupsResponse | str]


class GroupReport(Struct, frozen=True):
    """The state of one Raft group, combined from the responses of all nodes."""

    keyspace: str
    group: int
    leader: str  # A node ID. Empty if none of the responding nodes is the leader.
    leader_state: pb.RaftGroup | None  # The group as the leader reports it.
    stopped: dict[str, str]  # The reason why each stopped member has stopped, by node ID.


def build_reports(responses: RaftResponses) -> list[GroupReport]:
    """Combine the nodes' responses into one report per Raft group, sorted by keyspace and number.

    If two nodes claim to be the leader of a group, the one with the higher term is reported.
    """
    leaders: dict[tuple[str, int], tuple[str, pb.RaftGroup]] = {}
    stopped: dict[tuple[str, int], dict[str, str]] = {}
    for node, response in responses.items():
        for group_state in () if isinstance(response, str) else response.groups:
            group_id = (group_state.keyspace, group_state.group)
            stopped.setdefault(group_id, {})
            if group_state.reason:
                stopped[group_id][node] = group_state.reason
            if group_state.role == "leader":
                current = leaders.get(group_id)
                if current is None or current[1].term < group_state.term:
                    leaders[group_id] = (node, group_state)
    reports = []
    for group_id in sorted(stopped):
        leader, leader_state = leaders.get(group_id, ("", None))
        reports.append(GroupReport(*group_id, leader, leader_state, stopped[group_id]))
    return reports
