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


class FollowerReport(Struct, frozen=True):
    """A leader's view of another member. `lag` is the number of log entries that it lacks."""

    node: str
    match: int
    lag: int
    state: str
    learner: bool


class RaftGroupReport(Struct, frozen=True, omit_defaults=True):
    """One Raft group. The fields after `stopped` are omitted unless its leader has responded."""

    keyspace: str
    group: int
    leader: str | None
    stopped: dict[str, str]
    term: int | None = None
    commit: int | None = None
    applied: int | None = None
    last: int | None = None
    log_entries: int | None = None
    log_bytes: int | None = None
    active: bool | None = None
    followers: list[FollowerReport] | None = None


def summarize_group(report: GroupReport) -> RaftGroupReport:
    """Return the JSON form of a group's report."""
    state = report.leader_state
    if state is None:
        return RaftGroupReport(report.keyspace, report.group, None, report.stopped)
    return RaftGroupReport(
        report.keyspace,
        report.group,
        report.leader,
        report.stopped,
        term=state.term,
        commit=state.commit,
        applied=state.applied,
        last=state.last,
        log_entries=state.entries,
        log_bytes=state.log_bytes,
        active=state.active,
        followers=[
            FollowerReport(f.node_id, f.match, state.last - f.match, f.state, f.learner)
            for f in state.followers
        ],
    )
