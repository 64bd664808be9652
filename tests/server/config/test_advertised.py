"""The addresses that a node advertises: their defaults, errors and warnings."""

import pytest

from dynakv.errors import UsageError
from dynakv.server.config.checks import find_unusable_advertised
from dynakv.server.config.load import load
from dynakv.server.config.schema import ServerConfig

MEMBERS = "n1=db1:1,n2=db2:1"


def configure(members: str | None = MEMBERS, **listen: str) -> ServerConfig:
    flags = {f"listen.{name}": address for name, address in listen.items()}
    return load(
        flags={"node.id": "n1", "cluster.members": members, "insecure": True, **flags}
    ).config


def test_a_wildcard_listener_advertises_the_host_of_the_peer_address() -> None:
    config = configure(peer="0.0.0.0:1", client="[::0]:2", redis="0.0.0.0:3", http="10.0.0.1:4")
    expected = {"peer": "db1:1", "client": "db1:2", "redis": "db1:3", "http": "10.0.0.1:4"}
    assert config.advertised_addresses == expected


@pytest.mark.parametrize("name", ["client", "redis", "http"])
def test_a_given_address_is_advertised_and_is_an_allowed_http_host(name: str) -> None:
    config = configure(MEMBERS, **{name: "0.0.0.0:2", f"advertise_{name}": "gateway:7"})
    assert config.advertised_addresses[name] == "gateway:7"
    assert "gateway" in config.http_hosts


@pytest.mark.parametrize("name", ["advertise", "advertise_client", "advertise_redis"])
@pytest.mark.parametrize("address", ["0.0.0.0:7", "[::]:7", "gateway:0"])
def test_an_address_that_cannot_be_dialed_is_rejected(name: str, address: str) -> None:
    with pytest.raises(UsageError, match=f"listen.{name}"):
        configure(MEMBERS, redis="127.0.0.1:3", **{name: address})


def test_a_wildcard_member_and_an_address_without_a_listener_are_rejected() -> None:
    with pytest.raises(UsageError, match=r"cluster\.members\[1\]\.address"):
        configure("n1=db1:1,n2=0.0.0.0:1")
    with pytest.raises(UsageError, match=r"requires listen\.http"):
        configure(advertise_http="gateway:7")


@pytest.mark.parametrize(
    ("members", "listen", "settings"),
    [
        (None, {}, []),
        (MEMBERS, {"client": "0.0.0.0:2"}, []),
        (MEMBERS, {"advertise_client": "127.0.0.1:7"}, []),
        (MEMBERS, {}, ["listen.advertise_client"]),
        (None, {"client": "0.0.0.0:2"}, ["listen.advertise_client"]),
        (None, {"peer": "0.0.0.0:1"}, ["listen.advertise"]),
    ],
)
def test_a_default_that_other_machines_cannot_use_causes_a_warning(
    members: str | None, listen: dict[str, str], settings: list[str]
) -> None:
    assert [name for name, _ in find_unusable_advertised(configure(members, **listen))] == settings
