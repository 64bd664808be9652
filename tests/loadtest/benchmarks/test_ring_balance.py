"""Tests of the ring balance table, with small clusters."""

import pytest

from loadtest.benchmarks import ring_balance


def test_movement_and_imbalance_stay_within_their_bounds() -> None:
    rows = list(ring_balance.compute_rows([3, 5], [1, 3], 64))
    assert [(r.zones, r.nodes) for r in rows] == [(1, 3), (1, 5), (3, 3), (3, 5)]
    for row in rows:
        assert 0.9 <= row.join_movement <= 1.1
        assert 1 <= row.leave_movement <= 1.1
        for balance in (
            row.initial_balance,
            row.balance_after_join,
            row.balance_after_leave,
            row.balance_after_growth,
        ):
            assert balance.lowest <= 1 <= balance.highest <= 1.13  # ceil(1.10 x 38.4) = 43
    # with three nodes, every node replicates every group
    assert rows[0].initial_balance == ring_balance.Balance(1, 1)


def test_the_command_prints_a_row_for_each_number_of_nodes_and_zones(
    capsys: pytest.CaptureFixture[str],
) -> None:
    ring_balance.main(["--groups", "16", "--nodes", "3", "--zones", "1", "2"])
    printed = capsys.readouterr().out.splitlines()
    assert printed[0].startswith("| zones | nodes | initial balance |")
    assert [line[:9] for line in printed[2:]] == ["| 1 | 3 |", "| 2 | 3 |"]
