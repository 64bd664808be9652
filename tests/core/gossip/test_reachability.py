"""Tests of `Reachability`, which tracks the peers that respond to this node."""

from dynakv import limits
from dynakv.core.gossip.reachability import Reachability


def two_peers() -> Reachability:
    return Reachability(["a", "b"], now_ms=0, suspect_timeout_ms=5_000)


def test_every_peer_is_down_until_it_responds() -> None:
    peers = two_peers()
    assert peers.states() == {"a": False, "b": False}
    assert peers.record_response("a", 10)
    assert peers.states() == {"a": True, "b": False}


def test_only_the_first_response_reports_a_change() -> None:
    peers = two_peers()
    assert peers.record_response("a", 10)
    assert not peers.record_response("a", 20)


def test_a_silent_peer_is_marked_down_after_the_suspect_timeout() -> None:
    peers = two_peers()
    peers.record_response("a", 0)
    for now_ms in range(0, 5_001, 500):
        assert peers.tick(now_ms) == []
    assert peers.tick(5_001) == ["a"]
    assert not peers.is_up("a")
    assert peers.tick(5_500) == []  # reported only once


def test_each_response_restarts_the_suspect_timeout() -> None:
    peers = two_peers()
    for now_ms in range(0, 20_000, 500):
        if now_ms % 4_000 == 0:
            peers.record_response("a", now_ms)
        assert peers.tick(now_ms) == []


def test_a_broken_connection_marks_a_peer_down_until_it_responds() -> None:
    peers = two_peers()
    peers.record_response("a", 0)
    assert peers.mark_down("a")
    assert not peers.mark_down("a")
    assert not peers.is_up("a")
    assert peers.record_response("a", 1)


def test_a_local_pause_does_not_count_as_silence_of_peers() -> None:
    peers = two_peers()
    peers.record_response("a", 0)
    for now_ms in range(0, 4_501, 500):
        peers.tick(now_ms)
    assert peers.tick(60_000) == []  # this node was paused for 55,500 ms
    assert peers.tick(60_500) == []
    assert peers.tick(60_501) == ["a"]  # 5 seconds of silence outside the pause


def test_a_gap_up_to_the_pause_limit_counts_as_silence() -> None:
    peers = two_peers()
    peers.record_response("a", 0)
    now_ms = 0
    while now_ms < 5_000:
        now_ms += limits.membership.LOCAL_PAUSE_MS
        silent = peers.tick(now_ms)
    assert silent == []
    assert peers.tick(now_ms + 1) == ["a"]


def test_an_incoming_message_keeps_a_peer_up_but_does_not_mark_it_up() -> None:
    peers = Reachability(["a"], 0, suspect_timeout_ms=50)
    peers.record_message("a", 10)
    assert not peers.is_up("a")
    peers.record_response("a", 20)
    peers.record_message("a", 60)
    assert peers.tick(100) == []
    assert peers.is_up("a")


def test_up_count_counts_transitions_from_down_to_up() -> None:
    peers = Reachability(["a"], 0, 5_000)
    assert peers.up_count("a") == 0
    peers.record_response("a", 10)
    peers.record_response("a", 20)
    assert peers.up_count("a") == 1
    peers.mark_down("a")
    peers.record_response("a", 30)
    assert peers.up_count("a") == 2
