"""Tests for `dynakv-admin key`, which compares the records on a key's replicas."""

import json
from collections.abc import Mapping

import pytest

from dynakv.cli.admin import key
from dynakv.cli.admin.commands.main import app
from dynakv.cli.common import terminal
from dynakv.core.topology.layout import token_of
from dynakv.errors import UsageError
from dynakv.reports.key import KeyReport, build_report, locate_key
from dynakv.v1 import node_status_pb2 as pb
from tests.support.admin_nodes import cluster, state

LOCATION = locate_key(state(3), "default", b"k")
TIME = 1_700_000_000_123 << 16


def record(time: int = TIME, writer: int = 1, **fields: int) -> pb.InspectKeyResponse:
    content = {"state": pb.RECORD_STATE_VALUE, "value_bytes": 5, "checksum": 0xAB} | fields
    stamps = {"value_time": time, "value_writer": writer, "expiry_time": time}
    return pb.InspectKeyResponse(**(stamps | content), expiry_writer=writer)  # type: ignore[arg-type]


ABSENT = pb.InspectKeyResponse(state=pb.RECORD_STATE_ABSENT)


def report_for(*responses: pb.InspectKeyResponse | str) -> KeyReport:
    by_node: Mapping[str, pb.InspectKeyResponse | str] = dict(
        zip(sorted(LOCATION.replicas), responses, strict=True)
    )
    return build_report(b"k", LOCATION, by_node)


def states(result: KeyReport) -> dict[str, str]:
    return {replica.node: replica.state for replica in result.replicas}


def test_a_key_is_located_by_its_token_in_the_layout() -> None:
    result = locate_key(state(5), "default", b"k")
    token = token_of(b"k", hash_tags=False)
    assert (result.token, result.group) == (token, token >> 56)
    ring = state(5)
    names = [ring.members[i].node_id for i in ring.keyspaces[0].groups[result.group].replicas]
    assert result.replicas == {name: f"{name}:1" for name in names}
    with pytest.raises(UsageError, match="keyspace 'x' does not exist; there are: default"):
        locate_key(state(5), "x", b"k")


def test_hash_tags_apply_only_if_the_keyspace_enables_them() -> None:
    ring = state(5)
    plain = locate_key(ring, "default", b"{a}1").token
    ring.keyspaces[0].hash_tags = True
    assert (
        locate_key(ring, "default", b"{a}1").token
        == locate_key(ring, "default", b"{a}2").token
        != plain
    )


def test_replicas_with_the_same_record_agree() -> None:
    result = report_for(record(), record(), record())
    assert result.summary == "all 3 replicas agree (value)"
    assert (result.exit_code, set(states(result).values())) == (0, {"newest"})
    assert result.replicas[0].stamp == "2023-11-14T22:13:20.123Z+0@0000000000000001"


def test_replicas_agree_if_none_has_the_key() -> None:
    result = report_for(ABSENT, ABSENT, ABSENT)
    assert (result.summary, result.exit_code) == ("all 3 replicas agree (absent)", 0)
    assert set(states(result).values()) == {"empty"}


@pytest.mark.parametrize(
    "older", [record(TIME - 1), record(TIME, 0), record(expiry_time=TIME - 1), ABSENT]
)
def test_a_replica_with_an_older_stamp_or_no_record_is_behind(older: pb.InspectKeyResponse) -> None:
    result = report_for(record(), older, record())
    assert states(result) == {"n1": "newest", "n2": "behind", "n3": "newest"}
    assert result.summary == "2 of 3 replicas have the newest known version (value); behind: n2"
    assert result.exit_code == 2


def test_replicas_do_not_agree_if_one_is_unreachable() -> None:
    result = report_for(ABSENT, "no connection", ABSENT)
    assert result.summary == "2 of 3 replicas do not have the key; unreachable: n2"
    assert result.exit_code == 2


def test_a_version_on_fewer_replicas_than_a_write_quorum_is_reported() -> None:
    result = report_for(record(), record(TIME + 1, state=pb.RECORD_STATE_TOMBSTONE), ABSENT)
    assert states(result) == {"n1": "behind", "n2": "newest", "n3": "behind"}
    assert result.summary == (
        "1 of 3 replicas have the newest known version (tombstone); behind: n1, n3; "
        "fewer replicas have it than the write quorum of 2"
    )


def test_the_same_stamp_with_different_content_is_a_conflict() -> None:
    result = report_for(record(), record(checksum=0xCD), record())
    assert set(states(result).values()) == {"conflict"}
    assert result.exit_code == 2


def test_unreachable_replicas_are_reported() -> None:
    result = report_for(record(), record(), "no connection")
    assert states(result) == {"n1": "newest", "n2": "newest", "n3": "unreachable"}
    assert "unreachable: n3" in result.summary
    assert result.exit_code == 2


def test_the_exit_code_is_4_if_no_replica_responds() -> None:
    result = report_for("no connection", "no connection", "no connection")
    assert (result.summary, result.exit_code) == (
        "none of the 3 replicas returned a readable record",
        4,
    )


def test_the_table_has_a_line_for_each_replica() -> None:
    result = report_for(record(expires_at_ms=1_700_000_060_000), ABSENT, "no connection")
    lines = key.format_table(result, color=False).splitlines()
    assert lines[0] == f"k: {result.summary}"
    assert lines[1].startswith(
        f"token {LOCATION.token:016x}, shard group {LOCATION.group} of keyspace"
    )
    rows = {line.split()[0]: " ".join(line.split()) for line in lines[4:]}
    stamp = "2023-11-14T22:13:20.123Z+0@0000000000000001"
    assert rows == {
        "n1": f"n1 n1:1 newest value 5 {stamp} 2023-11-14T22:14:20.000Z 00000000000000ab",
        "n2": "n2 n2:1 behind absent - - - -",
        "n3": "n3 n3:1 unreachable no connection",
    }
    colored = key.format_table(result, color=True)
    assert "\x1b[32mnewest\x1b[0m" in colored
    assert "\x1b[33mbehind\x1b[0m" in colored


def test_the_command_queries_every_replica(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster() as nodes:
        for node in nodes[:2]:
            node.records[b"\xff"] = record()
        args = ["key", "\udcff", "-e", nodes[2].address, "-o", "json"]
        assert terminal.exit_code("dynakv-admin", app, {}, args) == 2
    result = json.loads(capsys.readouterr().out)
    assert result["key"] == "\\xff"
    assert sorted(r["state"] for r in result["replicas"]) == ["behind", "newest", "newest"]
