"""Claims about `dynakv.resp.runs`: the short way keeps every order and bound of the long one."""

import pytest

from dynakv import limits
from dynakv.node.messages import Put
from tests.resp.harness import Client, World


@pytest.mark.parametrize(
    ("run", "later"),
    [(("SET a 1", "set b 1"), "GET a"), (("GET b", "get a", "GET c"), "SET a 1")],
)
def test_what_comes_later_waits_for_its_key_in_a_run(
    world: World, client: Client, run: tuple[str, ...], later: str
) -> None:
    client.send_all(*run)
    assert len(world.asked()) == 1
    client.send_all(later)
    assert world.asked() == []
    world.run()
    assert len(client.replies()) == len(run) + 1


def test_a_run_that_is_half_answered_still_orders_its_rest(world: World, client: Client) -> None:
    for _ in range(limits.REQUEST_KEYS_MAX - 1):
        world.client().send_all("GET other")
    client.send_all("GET a", "GET b")  # the last of one column, the first of the next
    assert len(world.asked()) == 2
    world.node.answer()
    world.turns()
    client.send_all("SET a 1", "SET b 1")
    assert [(type(m), m.keys) for m in world.asked()] == [(Put, [b"a"])]


def test_writes_of_one_key_are_never_under_way_in_two_columns(world: World, client: Client) -> None:
    for _ in range(limits.REQUEST_KEYS_MAX - 1):
        world.client().send_all("SET other 0")
    client.send_all("SET a 1", "SET a 2")
    assert [m.values[-1] for m in world.asked()] == [b"1"]
    world.run()
    assert client.replies() == [b"OK", b"OK"]
    assert client.say("GET a") == b"2"


@pytest.mark.parametrize(
    "bad",
    [
        [b"SET", b"", b"v"],
        [b"SET", b"k" * (limits.KEY_BYTES_MAX + 1), b"v"],
        [b"SET", b"k", b"v" * 11],
        [b"GET", b"k", b"v"],
    ],
)
def test_what_has_to_be_refused_gets_into_no_column(bad: list[bytes]) -> None:
    world = World(value_bytes_max=10)
    world.client().send_all("SET a 1", bad, "SET b 2")
    assert [m.keys for m in world.asked()] == [[b"a", b"b"]]
