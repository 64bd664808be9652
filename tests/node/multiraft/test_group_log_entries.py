"""Tests for the encoding of commands and membership changes in log entries."""

from dynakv import limits
from dynakv.core.raft.confchange import (
    LEAVE_JOINT,
    ConfChange,
    ConfChangeSingle,
    ConfChangeType,
    encode_change,
)
from dynakv.core.raft.messages import ConfState, Entry, EntryType, MemberId
from dynakv.core.statemachine.commands import Put, RaftCommand, encode_all
from dynakv.core.statemachine.schema import ReplacementMember
from dynakv.core.topology.layout import NodeId
from dynakv.node.multiraft.group import (
    commands_of,
    encode_replacement,
    is_decodable,
    map_members_to_nodes,
    members_after,
    split_into_entries,
    with_leader_stamp,
)


def command(sequence: int, size: int = 1) -> RaftCommand:
    return RaftCommand(0, 0, (Put(b"k", b"x" * size),), 1, sequence)


def test_large_commands_get_their_own_entries_and_keep_their_order() -> None:
    commands = [command(i, limits.raft.MESSAGE_BYTES_MAX // 2) for i in range(5)]
    entries = split_into_entries(commands)
    assert len(entries) == 5
    assert [c for chunk in entries for c in chunk] == commands
    assert split_into_entries([command(1), command(2)]) == [[command(1), command(2)]]


def test_the_leaders_stamp_never_lowers_a_commands_time() -> None:
    later = RaftCommand(500, 0, ())
    assert with_leader_stamp(later, 400, 7).time == 500
    assert (
        with_leader_stamp(command(1), 400, 7).time,
        with_leader_stamp(command(1), 400, 7).writer,
    ) == (400, 7)


def test_empty_entries_and_configuration_changes_carry_no_commands() -> None:
    assert commands_of(Entry(1, 1)) == ()
    assert commands_of(Entry(1, 1, EntryType.CONF_CHANGE, b"x")) == ()
    assert commands_of(Entry(1, 1, data=encode_all([command(1)]))) == (command(1),)


def test_the_membership_follows_the_applied_changes() -> None:
    one, two = MemberId(1), MemberId(2)
    joint = ConfState((one,), (one, two))
    leave = Entry(1, 5, EntryType.CONF_CHANGE, encode_change(LEAVE_JOINT))
    assert members_after((joint, ()), (Entry(1, 4), leave)) == (ConfState((one,)), ())


def test_a_replacement_member_is_tracked_until_it_is_removed() -> None:
    one, two, new = MemberId(1), MemberId(2), MemberId(9)
    initial_members = {one: NodeId("n1"), two: NodeId("n2")}
    replacement = ReplacementMember(new, "n2", 77)
    learner = ConfChangeSingle(ConfChangeType.ADD_LEARNER, new)
    add = encode_change(ConfChange((learner,), context=encode_replacement(replacement)))
    members = members_after((ConfState((one, two)), ()), (Entry(1, 4, EntryType.CONF_CHANGE, add),))
    assert members == (ConfState((one, two), learners=(new,)), (replacement,))
    assert map_members_to_nodes(members[0], initial_members, members[1]) == {
        one: "n1",
        two: "n2",
        new: "n2",
    }
    vote, gone = (
        ConfChangeSingle(ConfChangeType.ADD_VOTER, new),
        ConfChangeSingle(ConfChangeType.REMOVE, two),
    )
    swap = Entry(1, 5, EntryType.CONF_CHANGE, encode_change(ConfChange((vote, gone))))
    leave = Entry(1, 6, EntryType.CONF_CHANGE, encode_change(LEAVE_JOINT))
    members = members_after(members, (swap, leave))
    assert members == (ConfState((one, new)), (replacement,))
    assert map_members_to_nodes(members[0], initial_members, members[1]) == {one: "n1", new: "n2"}
    out = encode_change(ConfChange((ConfChangeSingle(ConfChangeType.REMOVE, new),)))
    assert members_after(members, (Entry(1, 7, EntryType.CONF_CHANGE, out),)) == (
        ConfState((one,)),
        (),
    )


def test_an_invalid_configuration_change_has_no_effect() -> None:
    before = ConfState((MemberId(1),)), ()
    newcomer = encode_replacement(ReplacementMember(MemberId(2), "n2", 5))
    removal = ConfChange((ConfChangeSingle(ConfChangeType.REMOVE, MemberId(1)),), context=newcomer)
    for change in (LEAVE_JOINT, removal):
        entry = Entry(1, 2, EntryType.CONF_CHANGE, encode_change(change))
        assert is_decodable(entry)
        assert members_after(before, (entry,)) == before


def test_entries_with_malformed_payloads_are_not_decodable() -> None:
    assert is_decodable(Entry(1, 1, data=encode_all([command(1)])))
    assert not is_decodable(Entry(1, 1, data=b"x"))
    assert not is_decodable(Entry(1, 1, EntryType.CONF_CHANGE, encode_all([command(1)])))
    assert not is_decodable(
        Entry(1, 1, EntryType.CONF_CHANGE, encode_change(ConfChange(context=b"x")))
    )
