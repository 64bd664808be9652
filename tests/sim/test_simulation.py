"""Complete leaderless simulations violate no invariant, have enough load, and are deterministic.

Many short simulations find more bugs than one long one. The longer runs are in the nightly tier.
"""

import os
import subprocess
import sys
from dataclasses import replace
from itertools import chain
from typing import Any

import pytest

from dynakv.sim.__main__ import main
from dynakv.sim.env.params import FAULTS, draw, draw_raft
from dynakv.sim.scenarios.leaderless import LeaderlessSimulation, simulate
from dynakv.sim.scenarios.raft import RaftSimulation
from tests.sim.mutants import scenarios

# The default test run uses the first seed. The slow tier uses the other ten.
SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 12))]
SECONDS = 20
LONG_SEEDS = range(101, 141)


def explain(seed: int, seconds: int) -> str:
    result = simulate(draw(seed, seconds))
    return "\n".join([result.violation, *result.last_lines]) if result.violation else ""


@pytest.mark.parametrize("seed", SEEDS)
def test_no_invariant_breaks(seed: int) -> None:
    assert explain(seed, SECONDS) == ""


@pytest.mark.nightly
@pytest.mark.parametrize("seed", LONG_SEEDS)
def test_no_invariant_breaks_in_a_minute(seed: int) -> None:
    assert explain(seed, 60) == ""


# Rare events that the simulations must reach, under the names that the summary uses.
RARE = (
    "outage of 0.5 x maximum downtime",
    "outage of 1 x maximum downtime",
    "outage of 3 x maximum downtime",
    "recovering",
    "recovered",
    "pause_mid_iteration",
    "disk_rollback",
    "client retries below the GC watermark",
    "records purged",
    "hints checked",
    "retries",
    "under_replicated_version",
)


# These parameters make it likely that a write is delayed beyond the GC watermark.
FREQUENT_PAUSES: dict[str, Any] = {
    "faults": ("pause_mid_iteration",),
    "faults_per_s": 0.5,
    "gc_grace_ms": 1_500,
    "gc_interval_ms": 500,
    "calls_per_s": 100,
    "delay_ms": 1,
}


@pytest.mark.nightly
def test_paused_coordinator_sends_writes_below_the_gc_watermark() -> None:
    late = "delayed writes below the GC watermark"
    runs = (simulate(replace(draw(seed, 60), **FREQUENT_PAUSES)) for seed in (1, *LONG_SEEDS))
    assert any(result.counts.get(late) for result in runs)


# Long outages are rare if all kinds of fault are enabled, so they get their own runs.
OUTAGES: dict[str, Any] = {"faults": ("long_outage",), "faults_per_s": 0.2}


@pytest.mark.nightly
def test_rare_events_happen_within_forty_runs() -> None:
    missing = dict.fromkeys(RARE)
    outages = [replace(draw(seed, 60), **OUTAGES) for seed in (139, 108, 131)]
    seeds = dict.fromkeys([113, 130, *LONG_SEEDS])  # the first two reach most events
    runs = map(simulate, (*outages, *(draw(seed, 60) for seed in seeds)))
    for result in chain([scenarios.LATE_WRITES.run(1)], runs):
        for name in list(missing):
            if any(
                counts.get(name) for counts in (result.counts, result.faults, result.log_events)
            ):
                del missing[name]
        if not missing:
            return
    pytest.fail(f"never happened: {list(missing)}")


@pytest.mark.parametrize("nodes", [1, 3, pytest.param(5, marks=pytest.mark.slow)])
@pytest.mark.slow
def test_clusters_of_any_size_serve_requests_without_faults(nodes: int) -> None:
    params = replace(draw(1, 5, nodes), faults=(), loss_share=0.0, response_loss_share=0.0)
    params = replace(
        params, tail_share=0.0, overload_share=0.0, corrupt_share=0.0, short_deadline_share=0.0
    )
    result = simulate(params)
    assert result.violation == ""
    assert result.counts["ok"] > 400
    failed = {description for description in result.counts if description.startswith("failed")}
    # Stamps from the future are invalid, and a node that has just started is unavailable until it
    # has checked its clock.
    assert failed <= {"failed invalid", "failed unavailable"}


@pytest.mark.slow
def test_trace_does_not_depend_on_the_python_hash_seed() -> None:
    command = [sys.executable, "-m", "dynakv.sim", "--seed", "4", "--minutes", "0.05", "--quiet"]
    hashes = []
    for hash_seed in ("1", "2"):
        done = subprocess.run(
            command,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
            timeout=120,
        )
        hashes.append(done.stdout.splitlines()[-1])
    assert hashes[0] == hashes[1]
    assert int(hashes[0], 16) > 0


@pytest.mark.slow
def test_different_seeds_give_different_traces() -> None:
    first, second = (simulate(draw(seed, 3)).trace_hash for seed in (8, 9))
    assert first != second


def test_seeds_use_every_kind_of_fault() -> None:
    assert {fault for seed in range(1, 21) for fault in draw(seed, 60).faults} == set(FAULTS)


@pytest.mark.parametrize("raft", [False, True])
def test_nodes_gossip_and_have_a_meta_group_as_in_production(raft: bool) -> None:
    for seed in range(1, 9):
        simulation = (
            RaftSimulation(draw_raft(seed, 1, 3))
            if raft
            else LeaderlessSimulation(draw(seed, 1, 3))
        )
        for process in simulation.processes:
            process.start()
            assert process.node is not None
            assert process.node.layout.meta is not None
            assert len(process.node.gossip_states()) >= 2  # the gossip states of the peers


@pytest.mark.slow
def test_run_with_too_little_load_fails() -> None:
    idle = replace(draw(3, 30), calls_per_s=1, keys_per_call_max=1, script_share=0.0)
    result = simulate(idle)
    assert result.rule == "load"
    assert "too little load" in result.violation


@pytest.mark.slow
def test_iteration_delay_batches_client_requests() -> None:
    params = replace(draw(1, 5, 3), faults=())
    met = [simulate(replace(params, iteration_ms=iteration_ms)).counts for iteration_ms in (0, 15)]
    assert [counts["iterations with several clients"] > 20 for counts in met] == [False, True]


@pytest.mark.slow
def test_command_prints_a_summary_and_exits_with_0(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seed", "3", "--minutes", "0.05", "--nodes", "3"]) == 0
    printed = capsys.readouterr().out
    assert "seed 3: ok, 3 nodes" in printed
    assert "virtual seconds per second" in printed
    assert "  loss_share = " in printed
    assert int(printed.splitlines()[-1], 16) > 0


@pytest.mark.slow
def test_keyspaces_are_created_and_dropped_during_a_run() -> None:
    params = replace(draw(1, 20, 3), faults=(), loss_share=0.0, response_loss_share=0.0)
    result = simulate(replace(params, keyspace_changes_per_s=2.0))
    assert result.violation == ""
    assert result.counts["keyspace changes applied"] > 10
    assert result.counts["layouts"] > 10
    assert result.counts["churn gets ok"] > 50
