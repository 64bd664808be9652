"""Run etcd's Raft scenarios, and our own in the same format. See docs/internals/raft.md.

The output of `quorum` and `confchange` scenarios must match byte for byte. `interaction` scenarios
are compared without etcd's log lines, which describe its implementation and not its behaviour.
"""

import re
from pathlib import Path

import pytest

from dynakv.core.raft import confchange, quorum
from dynakv.core.raft.confchange import ConfChangeResult, InvalidConfChange
from dynakv.core.raft.messages import MemberId
from dynakv.core.raft.tracker import ProgressTracker
from tests.core.raft import describe
from tests.core.raft.datadriven import Case, cases, differences, scenarios
from tests.core.raft.interaction import Interaction

_LOGGED = re.compile(r"^\s*(DEBUG|INFO|WARN|ERROR|FATAL|PANIC) ")
_VOTES = {"pending": "VotePending", "lost": "VoteLost", "won": "VoteWon"}


def run_quorum(case: Case) -> str:
    halves = []
    for key in ("cfg", "cfgj"):
        ids = [MemberId(int(v)) for v in case.values(key) if v != "zero"]
        halves.append(tuple(dict.fromkeys(ids)))
    first, second = halves
    all_voters = list(dict.fromkeys([*first, *second]))
    given = case.values("idx" if case.command == "committed" else "votes")
    if len(given) != len(all_voters):
        numbers = [0 if v == "_" else {"y": 2, "n": 1}.get(v) or int(v) for v in given]
        shown = "[" + " ".join("∞" if n == quorum.NO_LIMIT else str(n) for n in numbers) + "]"
        voters = "(" + " ".join(map(str, sorted(all_voters))) + ")"
        return f"error: mismatched input (explicit or _) for voters {voters}: {shown}"
    by_voter = {m: v for m, v in zip(all_voters, given, strict=True) if v != "_"}
    if case.command == "vote":
        votes = {m: v == "y" for m, v in by_voter.items()}
        result = quorum.joint_vote(first, second, votes)
        assert result is quorum.joint_vote(second, first, votes)
        assert second or result is quorum.majority_vote(first, votes)
        return _VOTES[result.value]
    acked = {m: int(v) for m, v in by_voter.items()}
    index = quorum.joint_committed(first, second, acked)
    assert index == quorum.joint_committed(second, first, acked)
    assert second or index == quorum.joint_committed(first, first, acked)
    picture = quorum.describe(sorted(all_voters), acked)
    return picture + ("∞" if index == quorum.NO_LIMIT else str(index))


class ConfChangeRunner:
    """Runs one `confchange` file. Each command adds one entry to the log."""

    def __init__(self) -> None:
        self._tracker = ProgressTracker(10, 0)
        self._last = 0

    def run(self, case: Case) -> str:
        last, self._last = self._last, self._last + 1
        changes = describe.parse_changes(case.input)
        current = self._tracker.membership
        outcome: ConfChangeResult | InvalidConfChange
        if case.command == "simple":
            outcome = confchange.simple(current, changes)
        elif case.command == "enter-joint":
            auto = case.values("autoleave") == ["true"]
            outcome = confchange.enter_joint(current, changes, auto_leave=auto)
        else:
            assert case.command == "leave-joint"
            outcome = confchange.leave_joint(current)
        if isinstance(outcome, InvalidConfChange):
            return outcome.reason
        self._tracker.switch_config(outcome, last)
        return f"{confchange.describe(outcome.membership)}\n{self._tracker.describe()}"


def without_log_lines(output: str) -> list[str]:
    """Return the lines of an `interaction` output, without log lines and "ok" lines."""
    lines = [line for line in output.splitlines() if line and not _LOGGED.match(line)]
    return [line.rstrip() for line in lines if line != "ok"]


@pytest.mark.parametrize("path", scenarios("quorum"))
def test_quorum_agrees_byte_for_byte(path: Path) -> None:
    mismatches = differences(path, run_quorum)
    assert not mismatches, "\n\n".join(mismatches)


@pytest.mark.parametrize("path", scenarios("confchange"))
def test_confchange_agrees_byte_for_byte(path: Path) -> None:
    mismatches = differences(path, ConfChangeRunner().run)
    assert not mismatches, "\n\n".join(mismatches)


@pytest.mark.parametrize("path", scenarios("interaction"))
def test_interaction_output_matches(path: Path) -> None:
    mismatches = differences(path, Interaction().run, without_log_lines)
    assert not mismatches, mismatches[0]


def test_a_scenario_with_wrong_expected_output_fails(tmp_path: Path) -> None:
    text = (
        "add-nodes 1 voters=(1) index=3\n----\nok\n\ncampaign 1\n----\nok\n\nraft-state\n----\n{}\n"
    )
    correct, incorrect = tmp_path / "true.txt", tmp_path / "false.txt"
    state_line = "1: StateCandidate (Voter) Term:1 Lead:0"
    correct.write_text(text.format(state_line))
    incorrect.write_text(text.format(state_line.replace("Term:1", "Term:2")))
    assert not differences(correct, Interaction().run, without_log_lines)
    assert len(differences(incorrect, Interaction().run, without_log_lines)) == 1
    assert [case.command for case in cases(correct)] == ["add-nodes", "campaign", "raft-state"]
