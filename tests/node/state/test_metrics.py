"""The slots of `Metrics` match its annotations."""

from dynakv.node.state.metrics import Metrics


def test_every_counter_is_declared_and_starts_at_zero() -> None:
    counted = {name: getattr(Metrics(), name) for name in Metrics.__slots__}
    assert counted == dict.fromkeys(Metrics.__annotations__, 0)
