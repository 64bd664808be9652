"""The simulated changes to users succeed, and their checks detect a lost change or last admin."""

from dataclasses import replace

import pytest
from msgspec import structs

from dynakv.core.auth import changes
from dynakv.core.auth.model import AuthState
from dynakv.core.topology import keyspace_changes
from dynakv.sim.env.params import draw
from dynakv.sim.scenarios.leaderless import simulate

pytestmark = pytest.mark.slow

PARAMS = replace(
    draw(1, 6, 3),
    faults=(),
    loss_share=0.0,
    response_loss_share=0.0,
    calls_per_s=30,
    keyspace_changes_per_s=1.0,
    user_changes_per_s=10.0,
)


def test_users_are_created_and_dropped_during_a_run() -> None:
    result = simulate(PARAMS)
    assert result.violation == ""
    assert result.counts["user changes applied"] > 5


@pytest.mark.nightly
def test_a_keyspace_change_that_loses_the_users_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    apply = keyspace_changes.apply_keyspace_change
    monkeypatch.setattr(
        keyspace_changes, "apply_keyspace_change", lambda *a: structs.replace(apply(*a), auth=None)
    )
    params = replace(PARAMS, seconds=20, user_changes_per_s=1.0)
    assert simulate(params).rule in ("A1", "A2")


@pytest.mark.nightly
def test_a_drop_of_the_last_admin_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def accept(_: AuthState) -> None:
        pass

    monkeypatch.setattr(changes, "_check_state", accept)
    assert simulate(PARAMS).rule == "A2"
