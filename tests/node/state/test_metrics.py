"""Claims about `dynakv.node.state.metrics`."""

from dynakv.node.state.metrics import Counters


def test_every_counter_is_declared_and_begins_at_zero() -> None:
    counted = {name: getattr(Counters(), name) for name in Counters.__slots__}
    assert counted == dict.fromkeys(Counters.__annotations__, 0)
