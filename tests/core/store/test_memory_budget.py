"""Tests for the division of the data memory budget."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import astuple

from dynakv import limits
from dynakv.core.store.memory_budget import divide_budget


@given(st.integers(limits.memory.DATA_BYTES_MIN, limits.memory.DATA_BYTES_HARD_MAX))
def test_the_shares_add_up_to_the_budget_and_none_is_too_small(total_bytes: int) -> None:
    shares = divide_budget(total_bytes)
    assert shares.total_bytes == sum(astuple(shares)) == total_bytes
    assert shares.row_cache_bytes >= total_bytes // 4
    assert min(astuple(shares)) >= 4 * limits.storage.TRANSACTION_BYTES_MAX
