"""The simulator finds every mutant, and finds nothing in the same simulation without it."""

from collections import deque

import pytest

from dynakv.core import record
from tests.core.topology import test_transition
from tests.sim.mutants import search
from tests.sim.mutants.search import FOUND_ELSEWHERE, MUTANTS, SEARCHES, SEEDS, find_seed


@pytest.mark.nightly
@pytest.mark.parametrize("name", SEARCHES)
def test_mutant_is_found(name: str) -> None:
    seeds = dict.fromkeys([SEARCHES[name].first_seed, *SEEDS])
    assert find_seed(name, seeds) is not None, f"{name} survived {len(seeds)} seeds"


@pytest.mark.parametrize("name", ["expiry_merged_by_value_stamp", "responds_before_durable"])
def test_obvious_mutant_is_found_with_the_first_seed(name: str) -> None:
    result = search.run_mutant(name, SEARCHES[name].first_seed)
    assert result.rule == SEARCHES[name].invariant
    assert result.last_lines


def test_model_of_replica_transitions_finds_a_missing_barrier(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(test_transition.Cluster, "waits", False)
    with (
        MUTANTS["step_without_barrier"](),
        pytest.raises(AssertionError, match="went backwards"),
    ):
        deque(test_transition.play("replace two", seed) for seed in (36, *range(500)))


def test_table_lists_every_mutant() -> None:
    assert sorted([*SEARCHES, *FOUND_ELSEWHERE]) == sorted(MUTANTS)


def test_every_mutant_patches_attributes_that_exist() -> None:
    for mutant in MUTANTS.values():
        with mutant():
            pass


def test_patch_is_removed_when_its_context_ends() -> None:
    before = record.merge
    with MUTANTS["expiry_merged_by_value_stamp"]():
        assert record.merge is not before
    assert record.merge is before


def test_search_command_prints_a_row_for_the_table(capsys: pytest.CaptureFixture[str]) -> None:
    assert search.main(["cache_filled_with_stale_row"]) == 0
    assert '"cache_filled_with_stale_row": Search(scenarios.SLOW_READS, ' in capsys.readouterr().out
