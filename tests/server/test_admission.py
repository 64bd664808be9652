"""Tests for admission control, using a simulated server with a given throughput."""

from dynakv import limits
from dynakv.core.caller import GRPC_CALLER
from dynakv.node.messages.client import PutRequest
from dynakv.observability.requests import RequestStats
from dynakv.server.admission import AdmissionController
from dynakv.server.inbox import ClientQueue

STEP_MS = 10
BURST_MS = 50  # Responses arrive in bursts, one per transaction.


class Server:
    """A simulated server that answers `speed` single-key requests per second, in bursts."""

    def __init__(self, speed: int) -> None:
        self.now_ms = 0
        self.speed = speed
        self.admission = AdmissionController(0)
        self.arrivals_ms: list[int] = []  # Arrival times of the waiting requests, oldest first.
        self.waits_ms: list[int] = []  # Latencies of the answered requests.
        self.rejected = 0

    def run(
        self, seconds: float, offered: int, timeout_ms: int = limits.defaults.REQUEST_TIMEOUT_MS
    ) -> None:
        """Offer `offered` keys per second, regardless of how many are rejected."""
        self.rejected, self.waits_ms = 0, []
        for _ in range(int(seconds * 1000) // STEP_MS):
            self.now_ms += STEP_MS
            for _ in range(offered * STEP_MS // 1000):
                if self.admission.admit(1, timeout_ms, self.now_ms):
                    self.arrivals_ms.append(self.now_ms)
                else:
                    self.rejected += 1
            if self.now_ms % BURST_MS == 0:
                self._answer(self.speed * BURST_MS // 1000)

    def _answer(self, count: int) -> None:
        done, self.arrivals_ms = self.arrivals_ms[:count], self.arrivals_ms[count:]
        self.waits_ms += [self.now_ms - arrived for arrived in done]
        self.admission.release(len(done))


def test_the_limit_is_at_its_maximum_until_throughput_is_measured() -> None:
    admission = AdmissionController(0)
    assert admission.admit(limits.server.CLIENT_KEYS_MAX, limits.defaults.REQUEST_TIMEOUT_MS, 0)
    assert not admission.admit(1, limits.defaults.REQUEST_TIMEOUT_MS, 0)


def test_a_burst_right_after_startup_is_admitted() -> None:
    server = Server(speed=20_000)
    server.run(1, 100)
    server.run(0.2, 40_000)
    assert server.rejected == 0


def test_the_first_measurement_is_not_averaged() -> None:
    server = Server(speed=20_000)
    server.run(0.2, 80_000)
    assert server.admission.keys_max == 20_000 * limits.server.ADMISSION_WAIT_MS_MAX // 1_000


def test_a_stalled_node_keeps_the_minimum_limit() -> None:
    server = Server(speed=4_000)
    server.run(2, 12_000)
    server.speed = 0
    server.run(20, 12_000)
    assert server.admission.keys_max == limits.server.ADMITTED_KEYS_MIN


def test_a_load_below_capacity_is_never_rejected() -> None:
    server = Server(speed=4_000)
    for offered in (100, 3_900, 100, 3_900):
        server.run(5, offered)
        assert server.rejected == 0


def test_excess_load_is_shed_and_admitted_requests_have_bounded_latency() -> None:
    for speed in (4_000, 40_000):  # The faster node is limited by CLIENT_KEYS_MAX.
        server = Server(speed)
        server.run(1, 3 * speed)
        server.run(10, 3 * speed)
        assert len(server.waits_ms) == 10 * speed
        assert server.rejected >= 19 * speed
        assert max(server.waits_ms) <= 1.2 * limits.server.ADMISSION_WAIT_MS_MAX
        assert min(server.waits_ms) >= limits.server.ADMISSION_WAIT_MS_MAX // 2


def test_latency_is_bounded_from_the_start_of_an_overload() -> None:
    server = Server(speed=4_000)
    server.run(5, 1_000)
    server.run(5, 12_000)
    assert max(server.waits_ms) <= 2 * limits.server.ADMISSION_WAIT_MS_MAX


def test_latency_recovers_within_a_second_after_an_overload() -> None:
    server = Server(speed=4_000)
    server.run(5, 12_000)
    server.run(1, 1_200)
    server.run(5, 1_200)
    assert server.rejected == 0
    assert max(server.waits_ms) <= 2 * BURST_MS


def test_the_limit_follows_changes_in_throughput() -> None:
    server = Server(speed=20_000)
    server.run(3, 60_000)
    server.speed = 4_000
    server.run(4, 60_000)
    server.run(2, 60_000)
    assert max(server.waits_ms) <= 1.2 * limits.server.ADMISSION_WAIT_MS_MAX
    server.speed = 20_000
    server.run(3, 60_000)
    server.run(2, 60_000)
    assert len(server.waits_ms) == 2 * 20_000


def test_a_very_slow_node_admits_one_full_request() -> None:
    server = Server(speed=20)
    server.run(10, 1_000)
    assert server.admission.keys_max == limits.server.ADMITTED_KEYS_MIN
    server.admission.release(server.admission.waiting)
    assert server.admission.admit(
        limits.api.REQUEST_KEYS_MAX, limits.defaults.REQUEST_TIMEOUT_MS, server.now_ms
    )


def test_a_very_slow_node_admits_a_full_redis_pipeline() -> None:
    server = Server(speed=20)
    server.run(10, 1_000)
    server.admission.release(server.admission.waiting)
    key = 1  # The weight of the 2,000-byte values is added separately below.
    values = limits.redis.UNANSWERED_MAX * 2_000 // limits.server.BYTES_PER_KEY
    for _ in range(limits.redis.UNANSWERED_MAX):
        assert server.admission.admit(key, limits.defaults.REQUEST_TIMEOUT_MS, server.now_ms)
    assert server.admission.admit(values, limits.defaults.REQUEST_TIMEOUT_MS, server.now_ms)


def test_a_burst_after_a_quiet_period_is_admitted() -> None:
    server = Server(speed=4_000)
    server.run(5, 12_000)  # An overload that is long over.
    server.run(5, 100)
    bursts = [
        server.admission.admit(500, limits.defaults.REQUEST_TIMEOUT_MS, server.now_ms)
        for _ in range(16)
    ]
    assert all(bursts)


def test_idle_time_does_not_lower_the_throughput_estimate() -> None:
    server = Server(speed=20_000)
    server.run(5, 60_000)
    bound = server.admission.keys_max
    for _ in range(100):
        server.run(0.1, 100)
        server.run(10, 0)
    bounds = []
    for _ in range(20):
        server.run(0.1, 60_000)
        bounds.append(server.admission.keys_max)
    assert min(bounds) >= 0.8 * bound


def test_a_request_with_a_short_timeout_is_rejected_earlier() -> None:
    server = Server(speed=4_000)
    server.run(5, 12_000)
    bound = server.admission.keys_max
    server.admission.release(server.admission.waiting - bound // 2)
    assert not server.admission.admit(1, limits.defaults.REQUEST_TIMEOUT_MS // 2, server.now_ms)
    assert server.admission.admit(1, limits.defaults.REQUEST_TIMEOUT_MS, server.now_ms)
    assert server.admission.admit(1, 10 * limits.defaults.REQUEST_TIMEOUT_MS, server.now_ms)


def test_an_idle_node_admits_a_request_of_any_size() -> None:
    admission = AdmissionController(0)
    assert admission.admit(10 * limits.server.CLIENT_KEYS_MAX, 1, 0)


def test_large_requests_are_not_starved_by_small_ones_under_overload() -> None:
    server = Server(speed=4_000)
    server.run(5, 12_000)
    passed = 0
    for _ in range(40):
        server.run(0.3, 12_000)
        if server.admission.admit(1_256, limits.defaults.REQUEST_TIMEOUT_MS, server.now_ms):
            server.arrivals_ms += [server.now_ms] * 1_256
            passed += 1
    assert passed >= 10
    assert max(server.waits_ms) <= 2 * limits.server.ADMISSION_WAIT_MS_MAX


def test_a_large_value_does_not_block_small_requests() -> None:
    one = PutRequest("default", [b"k"], [bytes(limits.api.REQUEST_BYTES_MAX)])
    many = PutRequest("default", [b"k"] * 1_000, [bytes(16_000)] * 1_000)
    for large in (one, many):
        stats = RequestStats(lambda _: True)
        clients = ClientQueue(0, stats)
        small = PutRequest("default", [b"k"], [b"v"])
        assert clients.admit(1, large, lambda _: None, stats.start(large, GRPC_CALLER, 0.0), 0.0)
        # The values still count in full against the memory limit.
        assert clients.unanswered() > 2 * limits.server.ADMITTED_KEYS_MIN
        for call in range(2, 100):
            tracked = stats.start(small, GRPC_CALLER, call * 0.15)
            assert clients.admit(call, small, lambda _: None, tracked, call * 0.15)
