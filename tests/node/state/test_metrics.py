"""Claims about `dynakv.node.state.metrics`."""

from dynakv.node.state.metrics import Metrics


def test_every_counter_is_declared_and_begins_at_zero() -> None:
    counted = {name: getattr(Metrics(), name) for name in Metrics.__slots__}
    assert counted == dict.fromkeys(Metrics.__annotations__, 0)
