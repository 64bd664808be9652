"""Tests for `peers.via`, which overrides the addresses at which a node dials its peers."""

from pathlib import Path

import pytest

from dynakv.errors import UsageError
from dynakv.server.config.load import load

MEMBERS = "a=10.0.0.1:1,b=10.0.0.2:2,c=10.0.0.3:3"


def flags(via: object) -> dict[str, object]:
    return {
        "node.id": "a",
        "cluster.members": MEMBERS,
        "listen.peer": "127.0.0.1:9",
        "peers.via": via,
    }


@pytest.mark.parametrize(
    ("via", "table"),
    [
        (None, {}),
        ("", {}),
        ("b=localhost:7", {"b": "localhost:7"}),
        ("d=localhost:7", {"d": "localhost:7"}),  # This node may join later.
        (" b=localhost:7, c=[::1]:08,", {"b": "localhost:7", "c": "[::1]:8"}),
        ('{"b": "localhost:7"}', {"b": "localhost:7"}),
    ],
)
def test_peers_can_be_dialed_elsewhere(via: object, table: dict[str, str]) -> None:
    config = load(flags=flags(via)).config
    assert config.peers.via == table


def test_the_setting_does_not_change_the_layout() -> None:
    elsewhere = load(flags=flags("b=localhost:7")).config
    assert elsewhere.layout() == load(flags=flags(None)).config.layout()


def test_the_setting_can_come_from_a_file_or_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "dynakv.toml"
    file.write_text('[peers.via]\nb = "localhost:5"\n')
    assert load(file, flags(None)).config.peers.via == {"b": "localhost:5"}
    monkeypatch.setenv("DYNAKV__PEERS__VIA", "b=localhost:6")
    assert load(file, flags(None)).config.peers.via == {"b": "localhost:6"}


@pytest.mark.parametrize(
    ("via", "complaint"),
    [
        ("b", 'peers.via = "b" (--peer-via): must be id=host:port,id=host:port'),
        ("b=h:1,b=h:2", 'peers.via = "b=h:1,b=h:2" (--peer-via): names b twice'),
        ("b=h", 'peers.via.b = "h" (--peer-via): must be host:port, such as 127.0.0.1:50051'),
        ("b=h:0", "must have a fixed port between 1 and 65535"),
        ("a=h:1", 'peers.via.a = "h:1" (--peer-via): refers to this node itself'),
        ("{", "must be a JSON object"),
    ],
)
def test_an_invalid_value_is_rejected(via: str, complaint: str) -> None:
    with pytest.raises(UsageError) as refusal:
        load(flags={**flags(via), "listen.peer": "127.0.0.1:9"})
    assert complaint in str(refusal.value)
