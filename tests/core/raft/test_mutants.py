"""Mutation tests: the random runs detect every mutant, and the same seeds pass without it."""

import pytest

from tests.core.raft.mutants import MUTANTS
from tests.core.raft.test_random import STEPS, run

SEEDS = 200


@pytest.mark.nightly
@pytest.mark.parametrize("name", MUTANTS)
def test_every_mutant_is_detected(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    found = None
    with monkeypatch.context() as patch:
        make = MUTANTS[name](patch)
        for seed in range(1, SEEDS + 1):
            try:
                make(seed).run(STEPS)
            except AssertionError as error:
                found = seed, f"{type(error).__name__}: {str(error)[:120]}"
                break
    assert found, f"{name} was not found in {SEEDS} seeds"
    print(f"\n{name}: seed {found[0]}, {found[1]}")
    for seed in range(1, found[0] + 1):
        run(seed)
