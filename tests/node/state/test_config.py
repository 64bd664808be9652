"""Claims about `dynakv.node.state.config`."""

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.state.config import NodeConfig


def test_repair_is_looked_after_often_enough_for_its_interval_and_never_all_the_time() -> None:
    def look_ms(interval_ms: int) -> int:
        return NodeConfig(NodeId("n1"), repair_interval_ms=interval_ms).repair_poll_ms

    assert look_ms(1) == limits.repair.POLL_MS_MIN
    assert look_ms(1 << 40) == limits.repair.POLL_MS_MAX
    between_ms = (limits.repair.POLL_MS_MIN + limits.repair.POLL_MS_MAX) // 2
    assert look_ms(between_ms * limits.repair.POLLS_PER_INTERVAL) == between_ms
