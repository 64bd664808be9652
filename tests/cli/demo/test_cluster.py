import socket
from pathlib import Path

import pytest

from dynakv.cli.demo import cluster
from dynakv.errors import RefusedError, UsageError
from dynakv.server.ports import HOST, PORTS, free_ports, hold_port


def test_the_default_ports_are_those_of_three_local_nodes() -> None:
    plan = cluster.make_plan(None, None, None)
    assert plan.endpoints() == "127.0.0.1:50051,127.0.0.1:50052,127.0.0.1:50053"
    assert plan.members() == "n1=127.0.0.1:50151,n2=127.0.0.1:50152,n3=127.0.0.1:50153"


def test_the_base_port_shifts_all_ports() -> None:
    plan = cluster.make_plan(2, 41_000, None)
    assert plan.endpoints() == "127.0.0.1:41001,127.0.0.1:41002"
    assert plan.members() == "n1=127.0.0.1:41101,n2=127.0.0.1:41102"


def test_base_port_0_takes_distinct_free_ports() -> None:
    plan = cluster.make_plan(16, 0, None)
    cluster.check_ports(plan)
    ports = [port for node in plan.nodes for port in (node.client_port, node.peer_port)]
    assert len(set(ports)) == 32


def test_free_ports_are_outside_the_ephemeral_range() -> None:
    assert set(free_ports(50)) <= set(PORTS)
    assert PORTS.stop <= 32_768


def test_a_free_port_is_not_assigned_again_before_its_server_listens() -> None:
    (port,) = free_ports(1)
    assert not hold_port(port)


def test_requesting_too_many_free_ports_is_an_error() -> None:
    with pytest.raises(OSError, match="could not find 20000 free ports between 18000 and 31999"):
        free_ports(20_000)


@pytest.mark.parametrize(
    ("nodes", "base_port", "sentence"),
    [
        (0, None, "--nodes = 0: must be between 1 and 16"),
        (17, None, "--nodes = 17: must be between 1 and 16"),
        (None, 1023, "--base-port = 1023: must be between 1024 and 65319, or 0"),
        (None, 65320, "--base-port = 65320: must be between 1024 and 65319, or 0"),
        (None, -1, "--base-port = -1: must be between 1024 and 65319, or 0"),
    ],
)
def test_numbers_outside_their_limits_are_usage_errors(
    nodes: int | None, base_port: int | None, sentence: str
) -> None:
    with pytest.raises(UsageError) as refusal:
        cluster.make_plan(nodes, base_port, None)
    assert str(refusal.value) == sentence


def test_a_persistent_demo_reuses_its_plan(tmp_path: Path) -> None:
    plan = cluster.make_plan(2, 0, tmp_path)
    cluster.save_plan(plan, tmp_path)
    assert cluster.make_plan(None, None, tmp_path) == plan
    assert cluster.make_plan(2, 0, tmp_path) == plan


def test_a_demo_keeps_its_name_when_a_node_leaves() -> None:
    for base in (41_000, 0):
        plan = cluster.make_plan(3, base, None)
        name = plan.name
        plan.spares.insert(0, plan.nodes.pop(0))
        assert plan.name == name


def test_a_persistent_demo_rejects_other_ports_or_node_counts(tmp_path: Path) -> None:
    cluster.save_plan(cluster.make_plan(None, 41_000, tmp_path), tmp_path)
    with pytest.raises(UsageError, match="was created with --base-port 41000"):
        cluster.make_plan(None, 42_000, tmp_path)
    with pytest.raises(UsageError, match="contains a demo with 3 nodes"):
        cluster.make_plan(5, None, tmp_path)


def test_a_directory_with_unrelated_files_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "thesis.tex").touch()
    with pytest.raises(UsageError, match=r"is not empty and has no demo\.json"):
        cluster.make_plan(None, None, tmp_path)


def test_an_invalid_plan_file_is_a_usage_error(tmp_path: Path) -> None:
    (tmp_path / "demo.json").write_text("{}")
    with pytest.raises(UsageError, match="is not a valid demo file"):
        cluster.make_plan(None, None, tmp_path)


def test_a_file_given_as_the_directory_is_a_usage_error(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(UsageError, match="Not a directory"):
        cluster.make_plan(None, None, tmp_path / "file")


def test_a_port_in_use_is_reported_with_advice() -> None:
    plan = cluster.make_plan(1, 0, None)
    with socket.socket() as taken:
        taken.bind((HOST, plan.nodes[0].peer_port))
        taken.listen()
        with pytest.raises(RefusedError) as refusal:
            cluster.check_ports(plan)
    assert str(refusal.value) == (
        f"port {plan.nodes[0].peer_port} (n1, peers) is already in use; stop the process that uses "
        "it, or choose other ports with --base-port (0 picks free ones)"
    )


def test_a_stored_demo_keeps_its_mode(tmp_path: Path) -> None:
    cluster.save_plan(cluster.make_plan(1, 0, tmp_path, mode="raft"), tmp_path)
    assert cluster.make_plan(None, None, tmp_path).mode == "raft"
    with pytest.raises(UsageError, match="created with --mode raft"):
        cluster.make_plan(None, None, tmp_path, mode="leaderless")
