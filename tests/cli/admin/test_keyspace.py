"""Tests for the requests, the output and the exit codes of `dynakv-admin keyspace`."""

import json
from pathlib import Path

import grpc
import pytest

from dynakv.cli.admin.commands.main import EXIT_CODES, app
from dynakv.cli.admin.keyspace import EXIT_UNKNOWN
from dynakv.cli.common import terminal
from dynakv.v1 import keyspaces_pb2 as pb
from dynakv.v1 import ring_pb2
from tests.support.admin_nodes import FakeNode, cluster

CREATE = ("create", "k", "-n", "2", "--groups", "16", "--hash-tags", "--mode", "leaderless")


def run(*args: str) -> int:
    return terminal.exit_code("dynakv-admin", app, EXIT_CODES, ["keyspace", *args])


def add_two_keyspaces(node: FakeNode) -> None:
    default = ring_pb2.Keyspace(
        name="default",
        keyspace_id=7,
        mode=ring_pb2.MODE_LEADERLESS,
        n=2,
        read_quorum=1,
        write_quorum=2,
        replicas_wanted=3,
        group_count=256,
        default_level=ring_pb2.LEVEL_QUORUM,
        redis_db=0,
    )
    other = ring_pb2.Keyspace()
    other.CopyFrom(default)
    other.name, other.keyspace_id, other.default_ttl_ms = "sessions", 9, 60_000
    other.ClearField("redis_db")
    node.keyspaces.CopyFrom(
        pb.ListKeyspacesResponse(
            answered_by="n1", epoch=4, newest_epoch=4, keyspaces=[default, other]
        )
    )


def test_options_are_passed_on_in_the_requests(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(1) as (node,):
        endpoint_args = ("-e", node.address)
        options = ("--default-level", "all", "--default-ttl", "1m", "--redis-db", "3")
        assert run(*CREATE, *options, "--if-epoch", "4", *endpoint_args) == 0
        assert run("create", "plain", *endpoint_args) == 0
        assert run("alter", "k", "--default-ttl", "0", "--no-redis-db", *endpoint_args) == 0
        assert run("drop", "k", "--yes", *endpoint_args) == 0
        assert run("drop", "k", "--yes", "--force", *endpoint_args) == 0
        assert node.changes == [
            pb.CreateKeyspaceRequest(
                name="k",
                mode=ring_pb2.MODE_LEADERLESS,
                replicas=2,
                groups=16,
                hash_tags=True,
                default_level=ring_pb2.LEVEL_ALL,
                default_ttl_ms=60_000,
                redis_db=3,
                if_epoch=4,
            ),
            pb.CreateKeyspaceRequest(name="plain", mode=ring_pb2.MODE_LEADERLESS),
            pb.AlterKeyspaceRequest(name="k", default_ttl_ms=0, no_redis_db=True),
            pb.DropKeyspaceRequest(name="k"),
            pb.DropKeyspaceRequest(name="k", force=True),
        ]
    assert capsys.readouterr().out.splitlines() == [
        "keyspace k created: layout epoch 5, ID 00000000000000ab",
        "keyspace plain created: layout epoch 5, ID 00000000000000ab",
        "keyspace k altered: layout epoch 5, ID 00000000000000ab",
        *["keyspace k dropped: layout epoch 5, ID 00000000000000ab"] * 2,
    ]


def test_create_warns_if_there_are_fewer_nodes_than_replicas(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(3) as (node, *_):
        assert run("create", "k", "-n", "3", "-e", node.address) == 0
        assert run("create", "k", "-e", node.address) == 0
        assert capsys.readouterr().err == ""
        node.ring.members[2].weight = 0
        assert run("create", "k", "-n", "9", "-e", node.address) == 0
    assert "9 replicas were requested, but there will be only 2 until" in capsys.readouterr().err


def test_creating_a_raft_keyspace_explains_the_number_of_groups(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(1) as (node,):
        create = ("create", "k", "--mode", "raft", "-e", node.address)
        assert run(*create) == 0
        note = capsys.readouterr().err
        assert "has 16 shard groups," in note
        assert "--groups 1" in note
        assert run(*create, "--groups", "1") == 0
        assert "has 1 shard group," in capsys.readouterr().err
        node.refusal = (grpc.StatusCode.UNKNOWN, "it may have been made")
        assert run(*create) == EXIT_UNKNOWN
        assert "shard group" not in capsys.readouterr().err


def test_a_keyspace_in_raft_mode_is_shown_without_a_level(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(1) as (node,):
        add_two_keyspaces(node)
        node.keyspaces.keyspaces[1].mode = ring_pb2.MODE_RAFT
        assert run("list", "-e", node.address) == 0
        assert capsys.readouterr().out.splitlines()[-1].split()[:7] == [
            *("sessions", "raft", "2", "of", "3", "256", "-")
        ]
        assert run("show", "sessions", "-e", node.address) == 0
        assert "default level  -" in capsys.readouterr().out
        assert run("list", "-o", "json", "-e", node.address) == 0
    data = json.loads(capsys.readouterr().out)["keyspaces"]
    assert [k["default_level"] for k in data] == ["quorum", None]


def test_drop_does_nothing_without_yes(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(1) as (node,):
        assert run("drop", "k", "--force", "-e", node.address) == 64
        assert node.changes == []
    stderr = capsys.readouterr().err
    assert "this deletes keyspace k and all of its data on every node" in stderr
    assert "--force drops the keyspace even if some of its replicas are down" in stderr
    assert "nothing was deleted: add --yes to confirm" in stderr


def test_a_refusal_and_an_unknown_outcome_have_exit_codes_of_their_own(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(1) as (node,):
        node.refusal = (grpc.StatusCode.FAILED_PRECONDITION, "keyspace 'k' exists already")
        assert run("create", "k", "-e", node.address) == 64
        node.refusal = (grpc.StatusCode.UNKNOWN, "it may have been made")
        assert run("create", "k", "-e", node.address) == EXIT_UNKNOWN
        node.refusal = None
        node.hangs = True
        assert run("drop", "k", "--yes", "--timeout", "100ms", "-e", node.address) == EXIT_UNKNOWN
    stderr = capsys.readouterr().err
    assert "keyspace 'k' exists already" in stderr
    assert "it may have been made" in stderr


def test_the_exit_code_is_4_if_no_node_responds() -> None:
    assert run("create", "k", "--timeout", "200ms", "-e", "127.0.0.1:1") == 4


@pytest.mark.parametrize(
    ("args", "message"),
    [
        (("create", "k", "--groups", "5000"), "groups = 5000: must be an int from 1 to 4096"),
        (("create", "k", "-n", "17"), "replicas = 17: must be an int from 1 to 16"),
        (("create", "k", "--redis-db", "-1"), "redis_db = -1: must be an int from 1 to 63"),
        (("create", "k", "--default-ttl", "soon"), "--default-ttl = 'soon'"),
        (("create", "k", "--mode", "paxos"), "'paxos' is not one of 'leaderless', 'raft'"),
        (("create", "x" * 65), "keyspace has 65 bytes: must have 1 to 64"),
        (("alter", "k", "--timeout", "0s"), "--timeout = '0s': must be between 1ms and 1m"),
    ],
)
def test_an_invalid_value_is_reported_with_its_limit(
    args: tuple[str, ...], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(*args, "-e", "127.0.0.1:1") == 64
    assert message in capsys.readouterr().err


def test_list_and_show_as_tables_and_as_json(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(1) as (node,):
        add_two_keyspaces(node)
        assert run("list", "-e", node.address) == 0
        head, _, columns, first, second = capsys.readouterr().out.splitlines()
        assert head == "layout epoch 4, reported by n1; all nodes have it"
        assert " ".join(columns.split()) == "NAME MODE REPLICAS SHARD GROUPS LEVEL TTL REDIS DB ID"
        assert " ".join(first.split()) == f"default leaderless 2 of 3 256 quorum - 0 {7:016x}"
        assert second.split()[6:] == ["quorum", "1m", "-", "0000000000000009"]
        assert run("show", "sessions", "-e", node.address) == 0
        output = capsys.readouterr().out
        assert "replicas       3 (fixed)\nin effect      N=2, R=1, W=2" in output
        assert run("list", "-o", "json", "-e", node.address) == 0
        data = json.loads(capsys.readouterr().out)
        assert (data["epoch"], data["behind"]) == (4, [])
        assert [k["keyspace_id"] for k in data["keyspaces"]] == [f"{7:016x}", f"{9:016x}"]
        assert run("show", "sessions", "-o", "json", "-e", node.address) == 0
        assert json.loads(capsys.readouterr().out) == data["keyspaces"][1]
        assert run("show", "none", "-e", node.address) == 64
        assert "keyspace 'none' does not exist; there are: default, sessions" in (
            capsys.readouterr().err
        )


@pytest.mark.slow
def test_list_reports_nodes_with_an_outdated_layout(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with cluster(1) as (node,):
        add_two_keyspaces(node)
        node.keyspaces.behind[:] = ["n2", "n3"]
        assert run("list", "-e", node.address) == 0
        assert "reported by n1; not yet confirmed by n2, n3" in capsys.readouterr().out
        node.keyspaces.newest_epoch = 6
        assert run("list", "-e", node.address) == 0
        assert "epoch 6 exists but is not active on that node yet" in capsys.readouterr().out


def test_help_names_every_setting(
    capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert run("create", "--help") == 0
    help_text = capsys.readouterr().out
    for option in ("replicas", "groups", "hash-tags", "mode", "default-level", "default-ttl"):
        assert f"--{option}" in help_text
