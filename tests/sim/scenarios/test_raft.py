"""Raft simulations violate no invariant, have enough load, and are deterministic."""

from dataclasses import replace

import pytest

from dynakv.core.statemachine import apply
from dynakv.core.statemachine.commands import IfAbsent, IfStillAbsent
from dynakv.sim.__main__ import main
from dynakv.sim.env.params import draw, draw_raft
from dynakv.sim.scenarios.raft import simulate_raft

# The default test run uses the first seed. The slow tier uses the other ten.
SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 12))]
SECONDS = 10
LONG_SEEDS = range(101, 104)


def explain(seed: int, seconds: int) -> str:
    result = simulate_raft(draw_raft(seed, seconds))
    return "\n".join([result.violation, *result.last_lines]) if result.violation else ""


@pytest.mark.parametrize("seed", SEEDS)
def test_no_invariant_breaks(seed: int) -> None:
    assert explain(seed, SECONDS) == ""


@pytest.mark.nightly
@pytest.mark.parametrize("seed", LONG_SEEDS)
def test_no_invariant_breaks_in_half_a_minute(seed: int) -> None:
    assert explain(seed, 30) == ""


@pytest.mark.slow
def test_same_seed_gives_the_same_trace() -> None:
    first, second = (simulate_raft(draw_raft(3, 4)) for _ in range(2))
    assert first.trace_hash == second.trace_hash
    assert first.counts == second.counts


@pytest.mark.slow
def test_checker_sees_elections_states_and_messages() -> None:
    result = simulate_raft(draw_raft(4, 6))
    assert result.violation == ""
    assert result.counts["elections"] > 0
    assert result.counts["equal states"] > 100
    assert result.counts["messages checked"] > 100


@pytest.mark.slow
def test_checker_detects_a_watch_that_misses_a_write(monkeypatch: pytest.MonkeyPatch) -> None:
    params = replace(draw_raft(1, 2, 1), faults=(), watch_share=1.0)
    result = simulate_raft(params)
    assert result.violation == ""
    assert result.counts["watches held"] > 0
    assert result.counts["watches failed"] > 0

    holds = apply._condition_holds
    monkeypatch.setattr(
        apply,
        "_condition_holds",
        lambda c, *rows: holds(IfAbsent() if isinstance(c, IfStillAbsent) else c, *rows),
    )
    assert "raft linearizability" in simulate_raft(params).violation


@pytest.mark.slow
def test_the_command_line_runs_raft_mode(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--raft", "--seed", "4", "--minutes", "0.05", "--quiet"]) == 0
    assert capsys.readouterr().out.startswith("seed 4: ok, ")


def test_leaderless_mode_uses_the_default_raft_tick() -> None:
    assert draw(7, 60).raft_tick_ms == 100
