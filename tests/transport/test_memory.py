"""Tests of the memory budget: reserves for small connections, and stalled connections."""

from dynakv import limits
from dynakv.transport.memory import MemoryAccount, MemoryBudget

MIB = 1 << 20
STEP_MS = limits.listeners.CHECK_INTERVAL_MS
SOON_STEPS = limits.listeners.STALL_MS_WHEN_SHORT // STEP_MS + 1


def holding(budget: MemoryBudget, size: int, aborted: list[int] | None = None) -> MemoryAccount:
    """Return an account with `size` bytes, which adds that size to `aborted` if it is aborted."""
    account = budget.open_account(lambda: (aborted if aborted is not None else []).append(size))
    assert account.try_charge(size)
    return account


def test_the_largest_message_fits_into_the_smallest_budget() -> None:
    holding(MemoryBudget(limits.listeners.MEMORY_BYTES_MIN), limits.transport.MESSAGE_BYTES_MAX)


def test_small_connections_can_use_the_reserve_and_always_hold_a_little() -> None:
    budget = MemoryBudget()
    assert not holding(budget, budget.shared_bytes_max).try_charge(1)
    small = limits.listeners.SMALL_ACCOUNT_BYTES_MAX
    while budget.used_bytes < budget.bytes_max:
        assert not holding(budget, small).try_charge(1)
    assert not holding(budget, limits.listeners.GUARANTEED_BYTES).try_charge(1)
    assert budget.used_bytes == budget.bytes_max + limits.listeners.GUARANTEED_BYTES


def test_a_closed_account_releases_everything_and_ignores_later_calls() -> None:
    budget = MemoryBudget()
    account = holding(budget, MIB)
    account.close()
    account.release(MIB)
    account.charge(5)
    account.close()
    assert not account.try_charge(1)
    assert (budget.used_bytes, budget.accounts) == (0, {})


def test_a_shortage_closes_the_largest_stalled_connections_even_if_they_trickle() -> None:
    budget, aborted = MemoryBudget(), list[int]()
    trickling = [holding(budget, size * MIB, aborted) for size in (5, 25, 24)]
    busy, waiting = holding(budget, 30 * MIB, aborted), holding(budget, 0)
    for _ in range(SOON_STEPS):
        assert not aborted
        assert not waiting.try_charge(32 * MIB)
        for account in trickling:
            account.release(1)
            account.charge(1)
        busy.release(30 * MIB)
        busy.charge(30 * MIB)
        budget.abort_stalled(STEP_MS)
    assert aborted == [25 * MIB, 24 * MIB]
    assert waiting.try_charge(32 * MIB)


def test_without_a_shortage_a_stalled_connection_is_closed_only_after_a_long_time() -> None:
    budget, aborted = MemoryBudget(), list[int]()
    holding(budget, 60 * MIB, aborted)
    holding(budget, limits.listeners.GUARANTEED_BYTES, aborted)
    for _ in range(limits.listeners.STALL_MS_MAX // STEP_MS):
        budget.abort_stalled(STEP_MS)
    assert not aborted
    budget.abort_stalled(STEP_MS)
    assert aborted == [60 * MIB]
