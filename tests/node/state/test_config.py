"""The values that `NodeConfig` derives from its settings."""

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.state.config import NodeConfig


def test_the_repair_poll_interval_follows_the_repair_interval_within_bounds() -> None:
    def poll_ms(interval_ms: int) -> int:
        return NodeConfig(NodeId("n1"), repair_interval_ms=interval_ms).repair_poll_ms

    assert poll_ms(1) == limits.repair.POLL_MS_MIN
    assert poll_ms(1 << 40) == limits.repair.POLL_MS_MAX
    between_ms = (limits.repair.POLL_MS_MIN + limits.repair.POLL_MS_MAX) // 2
    assert poll_ms(between_ms * limits.repair.POLLS_PER_INTERVAL) == between_ms
