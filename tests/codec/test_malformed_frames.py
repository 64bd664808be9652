"""Fuzz tests: no frame from a faulty peer may crash a node."""

from collections.abc import Callable
from random import Random

import pytest

from dynakv.codec import raft as codec_raft
from dynakv.core.raft import leader
from dynakv.node.state.placement import Placement
from tests.support.malformed_frames import FuzzedCluster, FuzzedRaftCluster

REPAIRS = {
    "repair": True,
    "repair_interval_ms": 200,
    "heartbeat_interval_ms": 100,
    "repair_pause_ms": 10,
    "gc_interval_ms": 500,
    "gc_pause_ms": 10,
    "gc_grace_ms": 100,
    "cache_bytes_max": 0,
}
# Followers soon need snapshots.
SHORT_LOGS = {"raft_log_entries_max": 4, "raft_log_entries_kept": 2}


class NodeCrashedError(Exception):
    """A node raised an exception, which would have ended its process."""


def raft(seed: int) -> FuzzedCluster:
    cluster = FuzzedRaftCluster(groups=2, config=SHORT_LOGS)
    _fuzz(cluster, seed)
    return cluster


def leaderless(seed: int) -> FuzzedCluster:
    cluster = FuzzedCluster(groups=4, config=REPAIRS)
    _fuzz(cluster, seed)
    return cluster


def _fuzz(cluster: FuzzedCluster, seed: int) -> None:
    try:
        cluster.fuzz(Random(seed))
    except Exception as error:
        raise NodeCrashedError(f"seed {seed}, after {cluster.last_mutation}: {error!r}") from error


@pytest.mark.parametrize(("run", "seeds"), [(raft, 30), (leaderless, 25)])
@pytest.mark.slow
def test_no_fuzzed_frame_crashes_a_node(run: Callable[[int], FuzzedCluster], seeds: int) -> None:
    clusters = [run(seed) for seed in range(seeds)]
    assert sum(cluster.mutations for cluster in clusters) > 15 * seeds
    assert sum(cluster.rejected for cluster in clusters) > seeds // 4


@pytest.mark.parametrize(
    ("run", "owner", "name", "replacement"),
    [
        (raft, codec_raft, "validate_message", lambda message: None),
        (raft, codec_raft, "is_decodable", lambda entry: True),
        (raft, leader, "is_invalid_response", lambda member, message: False),
        (
            leaderless,
            Placement,
            "replicates",
            lambda placement, group: placement.is_leaderless_replica[group],
        ),
    ],
)
@pytest.mark.slow
def test_the_fuzzer_finds_a_removed_check(
    run: Callable[[int], FuzzedCluster],
    owner: object,
    name: str,
    replacement: Callable[..., object],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(owner, name, replacement)
    with pytest.raises(NodeCrashedError, match="seed") as found:
        any(run(seed) is None for seed in range(40))
    print(f"without {name}: {found.value}")
