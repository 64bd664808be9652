"""Format messages, entries and Readys in the notation of etcd's scenario files."""

from collections.abc import Iterable

from dynakv.core.raft.confchange import ConfChange, ConfChangeSingle, ConfChangeType, decode_change
from dynakv.core.raft.log import RaftLog
from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import (
    APPEND_THREAD,
    APPLY_THREAD,
    Entry,
    EntryType,
    HardState,
    MemberId,
    Message,
    MessageType,
    Snapshot,
)
from dynakv.core.raft.raw_node import Ready

KIND_NAMES = {
    MessageType.CAMPAIGN: "MsgHup",
    MessageType.BEAT: "MsgBeat",
    MessageType.PROPOSE: "MsgProp",
    MessageType.APPEND: "MsgApp",
    MessageType.APPEND_RESPONSE: "MsgAppResp",
    MessageType.VOTE: "MsgVote",
    MessageType.VOTE_RESPONSE: "MsgVoteResp",
    MessageType.SNAPSHOT: "MsgSnap",
    MessageType.HEARTBEAT: "MsgHeartbeat",
    MessageType.HEARTBEAT_RESPONSE: "MsgHeartbeatResp",
    MessageType.UNREACHABLE: "MsgUnreachable",
    MessageType.SNAPSHOT_STATUS: "MsgSnapStatus",
    MessageType.CHECK_QUORUM: "MsgCheckQuorum",
    MessageType.TRANSFER_LEADER: "MsgTransferLeader",
    MessageType.TIMEOUT_NOW: "MsgTimeoutNow",
    MessageType.READ_INDEX: "MsgReadIndex",
    MessageType.READ_INDEX_RESPONSE: "MsgReadIndexResp",
    MessageType.PRE_VOTE: "MsgPreVote",
    MessageType.PRE_VOTE_RESPONSE: "MsgPreVoteResp",
    MessageType.STORAGE_APPEND: "MsgStorageAppend",
    MessageType.STORAGE_APPEND_RESPONSE: "MsgStorageAppendResp",
    MessageType.STORAGE_APPLY: "MsgStorageApply",
    MessageType.STORAGE_APPLY_RESPONSE: "MsgStorageApplyResp",
    MessageType.FORGET_LEADER: "MsgForgetLeader",
}
ENTRY_NAMES = {
    EntryType.NORMAL: "EntryNormal",
    EntryType.CONF_CHANGE_V1: "EntryConfChange",
    EntryType.CONF_CHANGE: "EntryConfChangeV2",
}
CHANGE_LETTERS = {
    "v": ConfChangeType.ADD_VOTER,
    "l": ConfChangeType.ADD_LEARNER,
    "r": ConfChangeType.REMOVE,
    "u": ConfChangeType.UPDATE,
}
LETTERS = {kind: letter for letter, kind in CHANGE_LETTERS.items()}


def parse_changes(text: str) -> tuple[ConfChangeSingle, ...]:
    """Parse etcd's notation for membership changes, such as `v1 l2 r3 u4`."""
    return tuple(ConfChangeSingle(CHANGE_LETTERS[t[0]], MemberId(int(t[1:]))) for t in text.split())


def target(member: int) -> str:
    names = {0: "None", APPEND_THREAD: "AppendThread", APPLY_THREAD: "ApplyThread"}
    return names.get(member, f"{member:x}")


def quoted(data: bytes) -> str:
    text = data.decode("latin-1").replace("\\", "\\\\").replace('"', '\\"')
    return f'"{text}"'


def entry(e: Entry) -> str:
    if e.kind is EntryType.NORMAL:
        formatted = quoted(e.data)
    else:
        change: ConfChange = decode_change(e.data)
        formatted = " ".join(f"{LETTERS[c.kind]}{c.member}" for c in change.changes)
    return f"{e.term}/{e.index} {ENTRY_NAMES[e.kind]} {formatted}".rstrip(" ")


def entries(es: Iterable[Entry]) -> str:
    return "".join(entry(e) + "\n" for e in es)


def hard_state(h: HardState) -> str:
    return f"Term:{h.term}{f' Vote:{h.vote}' if h.vote else ''} Commit:{h.commit}"


def snapshot(s: Snapshot) -> str:
    m = s.membership
    lists = [
        f"{name}:[{' '.join(map(str, ids))}]"
        for name, ids in (
            ("Voters", m.voters),
            ("VotersOutgoing", m.voters_outgoing),
            ("Learners", m.learners),
            ("LearnersNext", m.learners_next),
        )
    ]
    auto = str(m.auto_leave).lower()
    return f"Index:{s.index} Term:{s.term} ConfState:{' '.join(lists)} AutoLeave:{auto}"


def message(m: Message, indent: str = "") -> str:
    text = (
        f"{indent}{target(m.sender)}->{target(m.to)} {KIND_NAMES[m.kind]} "
        f"Term:{m.term} Log:{m.log_term}/{m.index}"
    )
    if m.reject:
        text += f" Rejected (Hint: {m.reject_hint})"
    if m.commit:
        text += f" Commit:{m.commit}"
    if m.vote:
        text += f" Vote:{m.vote}"
    if len(m.entries) == 1:
        text += f" Entries:[{entry(m.entries[0])}]"
    elif m.entries:
        text += " Entries:["
        text += "".join(f"\n{indent}  {entry(e)}" for e in m.entries) + f"\n{indent}]"
    if m.snapshot is not None:
        text += f"\n{indent}  Snapshot: {snapshot(m.snapshot)}"
    if m.responses:
        text += " Responses:["
        text += "".join("\n" + message(r, indent + "  ") for r in m.responses) + f"\n{indent}]"
    return text


def state(role: Role) -> str:
    return f"State{role.value}"


def ready(r: Ready, *, must_sync: bool) -> str:
    text = ""
    if r.soft_state is not None:
        text += f"Lead:{r.soft_state.lead} {'State:'}{state(r.soft_state.role)}\n"
    if r.hard_state is not None:
        text += f"HardState {hard_state(r.hard_state)}\n"
    if r.read_states:
        formatted = " ".join(f"{{{s.index} {list(s.context)}}}" for s in r.read_states)
        text += f"ReadStates [{formatted}]\n"
    if r.entries:
        text += "Entries:\n" + entries(r.entries)
    if r.snapshot is not None:
        text += f"Snapshot {snapshot(r.snapshot)}\n"
    if r.committed:
        text += "CommittedEntries:\n" + entries(r.committed)
    if r.messages:
        text += "Messages:\n" + "".join(message(m) + "\n" for m in r.messages)
    return f"Ready MustSync={str(must_sync).lower()}:\n{text}" if text else "<empty Ready>"


def log(kept: RaftLog | list[Entry]) -> str:
    return entries(kept) if isinstance(kept, list) else kept.describe()
