"""The client's hybrid logical clock, which follows the nodes' time."""

from dynakv import AsyncClient
from dynakv.client.cluster.clock import ClientClock
from tests.support.fake_servers import World, run

NOW_MS = 1_700_000_000_000


def make_clock(*wall_ms: int, mono_ms: int = 5_000) -> ClientClock:
    """Return a clock after one instant handshake for each of the given wall clocks."""
    clock = ClientClock(9)
    for i, wall in enumerate(wall_ms):
        clock.record_handshake(f"n{i}", wall, wall << 16, mono_ms, mono_ms)
    return clock


def test_without_a_handshake_there_is_no_stamp() -> None:
    clock = make_clock()
    assert not clock.is_set
    assert clock.issue(5_000) is None
    assert not clock.observe(NOW_MS << 16, 5_000)


def test_stamps_follow_the_servers_time_and_strictly_rise() -> None:
    clock = make_clock(NOW_MS)
    first, second = clock.issue(5_100), clock.issue(5_100)
    assert first == (NOW_MS + 100) << 16
    assert second == first + 1


def test_the_time_is_taken_in_the_middle_of_the_round_trip() -> None:
    clock = ClientClock(9)
    clock.record_handshake("n", NOW_MS, 0, sent_ms=5_000, received_ms=5_200)
    assert clock.issue(5_200) == (NOW_MS + 100) << 16


def test_a_stamp_is_higher_than_every_observed_timestamp() -> None:
    clock = make_clock(NOW_MS)
    heard = (NOW_MS + 300) << 16 | 7
    assert clock.observe(heard, 5_000)
    assert clock.issue(5_000) == heard + 1


def test_a_timestamp_beyond_the_maximum_offset_is_not_followed() -> None:
    clock = make_clock(NOW_MS)
    assert not clock.observe((NOW_MS + 60_000) << 16, 5_000)
    assert clock.issue(5_000) == (NOW_MS << 16) + 1


def test_one_wrong_clock_among_three_has_no_effect() -> None:
    for bad in (0, NOW_MS + 3_600_000):
        clock = make_clock(NOW_MS, bad, NOW_MS + 1)
        time = clock.issue(5_000)
        assert time is not None
        assert abs((time >> 16) - NOW_MS) <= 500


def test_the_offset_of_a_removed_endpoint_is_discarded_unless_it_is_the_last() -> None:
    clock = make_clock(NOW_MS, NOW_MS + 100)
    clock.remove_endpoint("n0")
    assert clock.issue(5_000) == ((NOW_MS + 100) << 16) + 1
    clock.remove_endpoint("n1")
    assert clock.is_set


def test_no_stamp_is_issued_that_nodes_would_refuse_as_ahead() -> None:
    clock = make_clock(NOW_MS)
    assert clock.issue(5_000) is not None
    clock.record_handshake("n0", NOW_MS - 10_000, 0, 5_000, 5_000)
    assert clock.issue(5_000) is None
    assert clock.issue(14_600) is not None


def test_a_node_that_is_out_of_sync_counts_only_until_another_node_responds() -> None:
    clock, wrong_ms = ClientClock(9), NOW_MS + 3_600_000
    clock.record_handshake("wrong", wrong_ms, 0, 5_000, 5_000, in_sync=False)
    assert clock.issue(5_000) == wrong_ms << 16
    clock.record_handshake("right", NOW_MS, 0, 5_000, 5_000)
    clock.record_handshake("slow", NOW_MS - 5_000, 0, 5_000, 5_000, in_sync=False)
    assert clock.issue(5_000) == NOW_MS << 16


def test_the_first_write_waits_for_the_time_of_a_node_that_is_in_sync() -> None:
    async def scenario(world: World) -> None:
        world.nodes[0].clock_error_ms = -3_600_000
        world.nodes[1].handshake_s = 0.05
        async with AsyncClient(world.endpoints) as client:
            written = await client.put("k", "v")
        assert abs(written.stamp.wall_ms - world.wall_ms()) < 60_000

    run(scenario, nodes=2)


def test_a_client_opens_although_no_node_is_in_sync_yet() -> None:
    async def scenario(world: World) -> None:
        world.nodes[0].clock_error_ms = 1
        async with AsyncClient(world.endpoints) as client:
            await client.put("k", "v")

    run(scenario, nodes=1)
