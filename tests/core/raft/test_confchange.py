"""Tests of computing configuration changes. The `confchange` scenarios cover further cases."""

from hypothesis import given
from hypothesis import strategies as st

from dynakv.core.raft import confchange
from dynakv.core.raft.confchange import (
    LEAVE_JOINT,
    ConfChange,
    ConfChangeResult,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    InvalidConfChange,
    decode_change,
    encode_change,
)
from dynakv.core.raft.messages import ConfState, MemberId
from tests.core.raft.describe import parse_changes
from tests.core.raft.group import ids

CHANGES = st.lists(
    st.builds(ConfChangeSingle, st.sampled_from(ConfChangeType), st.integers(1, 5).map(MemberId)),
    max_size=4,
).map(tuple)


@given(st.lists(st.tuples(CHANGES, st.sampled_from(ConfChangeTransition)), max_size=8))
def test_every_change_produces_a_valid_configuration(
    conf_changes: list[tuple[tuple[ConfChangeSingle, ...], ConfChangeTransition]],
) -> None:
    current = ConfState(ids(1))
    for changes, transition in conf_changes:
        outcome = confchange.apply_change(current, ConfChange(changes, transition))
        if isinstance(outcome, InvalidConfChange):
            continue
        before, current = current, outcome.membership
        assert confchange.is_valid_conf_state(current)
        assert current.voters
        assert not {*current.learners} & {*current.voters, *current.voters_outgoing}
        assert {*current.learners_next} <= {*current.voters_outgoing}
        assert current.joint or not (current.learners_next or current.auto_leave)
        if not (current.joint or before.joint):
            assert len({*current.voters} ^ {*before.voters}) <= 1  # so the majorities overlap


def test_a_demoted_voter_becomes_a_learner_when_the_joint_configuration_ends() -> None:
    entered = confchange.enter_joint(ConfState(ids(1, 2)), parse_changes("l2 v3"), auto_leave=True)
    assert isinstance(entered, ConfChangeResult)
    joint = ConfState(ids(1, 3), ids(1, 2), (), ids(2), auto_leave=True)
    assert entered == ConfChangeResult(joint, ids(3))
    assert confchange.leave_joint(joint) == ConfChangeResult(ConfState(ids(1, 3), (), ids(2)), ())


def test_a_member_removed_and_added_by_one_change_counts_as_new() -> None:
    outcome = confchange.simple(ConfState(ids(1, 2)), parse_changes("r2 v2"))
    assert outcome == ConfChangeResult(ConfState(ids(1, 2)), ids(2))


def test_conf_change_encoding_round_trips() -> None:
    change = ConfChange(parse_changes("v1 l2"), ConfChangeTransition.JOINT_EXPLICIT, b"why")
    assert decode_change(encode_change(change)) == change
    assert encode_change(LEAVE_JOINT) == b""
    assert decode_change(b"") == LEAVE_JOINT


def test_a_configuration_that_breaks_an_invariant_is_invalid() -> None:
    one, two = ids(1, 2)
    assert confchange.is_valid_conf_state(ConfState((one,), (two,), (), (two,), auto_leave=True))
    for broken in (
        ConfState(),
        ConfState((), (), (one,)),
        ConfState((two, one)),
        ConfState((one, one)),
        ConfState((one,), (), (one,)),
        ConfState((one,), (two,), (two,)),
        ConfState((one,), (two,), (), (one,)),
        ConfState((one,), auto_leave=True),
    ):
        assert not confchange.is_valid_conf_state(broken), broken
