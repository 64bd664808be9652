"""Tests that provoke each finding of `dynakv-admin doctor` with canned responses."""

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from dynakv.cli.admin.commands.main import app
from dynakv.cli.admin.doctor.checks import CHECKS, Evidence, Finding, Severity, run_checks
from dynakv.cli.admin.doctor.command import format_text
from dynakv.cli.common import terminal
from dynakv.core.topology.layout import META_NAME
from dynakv.reports.cluster import build_status
from dynakv.reports.replies import NodeReply
from dynakv.v1 import node_status_pb2 as pb
from dynakv.v1 import raft_pb2
from tests.support.admin_nodes import cluster_replies, healthy

WARNING, CRITICAL = Severity.WARNING, Severity.CRITICAL
HOUR_MS = 3_600_000
NOW_MS = 1_000 * HOUR_MS
GIB = 1 << 30
VALID_TLS = {"tls": {"certificate_expires_ms": NOW_MS + 1, "ca_expires_ms": NOW_MS + 1}}


class Deployment:
    """The responses of three nodes in which doctor finds nothing, until a test changes them."""

    def __init__(self) -> None:
        self.replies = healthy()
        self.nodes = {r.status.node_id: r.status for r in self.replies.values() if r.status}
        self.meta = raft_pb2.RaftGroup(keyspace=META_NAME, role="leader")
        self.meta.followers.add(node_id="n2")
        self.meta.followers.add(node_id="n3")
        for name, node in self.nodes.items():
            node.wall_ms, node.last_backup_started_ms = NOW_MS, NOW_MS - HOUR_MS
            node.advertised.update(peer="10.0.0.1:7000", client="10.0.0.1:50051")
            node.shared_settings["gc.grace_ms"] = 1
            host = pb.HostStatus(
                open_files_max=20_000,
                open_files_needed=20_000,
                disk_free_bytes=50 * GIB,
                disk_total_bytes=100 * GIB,
                settings={"repair.interval_ms": "600000", "gc.grace_ms": "1"},
            )
            node.host.CopyFrom(host)
            for other in sorted(self.nodes.keys() - {name}):
                node.peers.add(node_id=other, up=True, clock_offset_ms=0)

    def change(self, node: str, **fields: Any) -> None:
        self.nodes[node].MergeFrom(pb.GetNodeStatusResponse(**fields))

    def views_of(self, name: str) -> list[pb.PeerStatus]:
        return [p for node in self.nodes.values() for p in node.peers if p.node_id == name]

    def silence(self, name: str) -> None:
        self.replies[f"{name}:1"] = NodeReply(error="no connection")
        del self.nodes[name]

    def evidence(self) -> Evidence:
        return Evidence(
            build_status(cluster_replies(self.replies)),
            self.nodes,
            {r.state.answered_by: r.state for r in self.replies.values() if r.state},
            {"n1": raft_pb2.ListRaftGroupsResponse(groups=[self.meta])},
            dial_errors={},
            repair_paused=[],
            backup_age_ms_max=26 * HOUR_MS,
        )

    def findings(self, *checks: str, **changes: Any) -> list[Finding]:
        return run_checks(replace(self.evidence(), **changes), checks or CHECKS)


@pytest.fixture
def deployment() -> Deployment:
    return Deployment()


def summarize(findings: list[Finding]) -> list[tuple[Severity, list[str]]]:
    assert all(finding.message and finding.fix for finding in findings)
    return [(finding.severity, finding.nodes) for finding in findings]


def problem(kind: str) -> dict[str, Any]:
    return {"problems": [{"kind": kind, "message": "has a problem"}]}


def test_a_good_deployment_has_no_findings(deployment: Deployment) -> None:
    # A few slow commits, as at the start of a node, mean nothing.
    deployment.change("n2", host={"commits": 9, "commit_p50_us": 10**6, "commit_p99_us": 10**6})
    assert deployment.findings() == []


@pytest.mark.parametrize(
    ("check", "severity", "fields"),
    [
        ("clocks", CRITICAL, problem("clock_out_of_sync")),
        ("clocks", CRITICAL, problem("clock_behind")),
        ("clocks", WARNING, {"clock": {"jumps": 1}}),
        ("open-files", WARNING, {"host": {"open_files_max": 1_024}}),
        ("open-files", WARNING, {"load": {"clients": {"rejected_connections": 1}}}),
        ("disk-space", WARNING, {"host": {"disk_free_bytes": 19 * GIB}}),
        ("disk-space", WARNING, {"host": {"disk_free_bytes": GIB // 3, "disk_total_bytes": GIB}}),
        ("disk-space", CRITICAL, {"disk_full": True}),
        ("fsync", WARNING, {"host": {"commits": 10, "commit_p50_us": 26_000}}),
        ("fsync", WARNING, {"host": {"commits": 500, "commit_p99_us": 260_000}}),
        ("fsync", CRITICAL, problem("disk_stalled")),
        ("fsync", CRITICAL, problem("disk_backlogged")),
        ("addresses", WARNING, {"advertised": {"client": "127.0.0.1:50051"}}),
        ("certificates", WARNING, problem("certificate_expiring") | VALID_TLS),
        ("certificates", CRITICAL, problem("certificate_expiring")),
        ("certificates", WARNING, problem("certificate_reload_failed")),
        ("security", CRITICAL, problem("authentication_off")),
        ("security", WARNING, {"host": {"world_readable_files": {"tls.key_file": "/k"}}}),
        ("repair", WARNING, {"host": {"settings": {"repair.enabled": "false"}}}),
        ("repair", CRITICAL, problem("replicas_diverge")),
    ],
)
def test_findings_of_one_node(
    deployment: Deployment, check: str, severity: Severity, fields: dict[str, Any]
) -> None:
    deployment.change("n2", **fields)
    assert summarize(deployment.findings(check)) == [(severity, ["n2"])]


@pytest.mark.parametrize(
    ("check", "severity", "provoke"),
    [
        ("health", WARNING, lambda d: d.change("n2", **problem("recovering"))),
        ("meta-group", WARNING, lambda d: d.meta.ClearField("role")),
        ("meta-group", WARNING, lambda d: d.meta.ClearField("followers")),
        ("settings", CRITICAL, lambda d: d.change("n2", host={"settings": {"gc.grace_ms": "2"}})),
        ("settings", WARNING, lambda d: d.change("n2", host={"settings": {"audit.file": "set"}})),
        ("settings", WARNING, lambda d: d.change("n2", version="9.9")),
        ("repair", WARNING, lambda d: [d.change(n, uptime_ms=2 * HOUR_MS) for n in d.nodes]),
        (
            "backup",
            WARNING,
            lambda d: [node.ClearField("last_backup_started_ms") for node in d.nodes.values()],
        ),
        (
            "backup",
            WARNING,
            lambda d: [d.change(n, last_backup_started_ms=NOW_MS - 27 * HOUR_MS) for n in d.nodes],
        ),
    ],
)
def test_findings_of_the_cluster(
    deployment: Deployment, check: str, severity: Severity, provoke: Callable[[Deployment], object]
) -> None:
    provoke(deployment)
    assert summarize(deployment.findings(check)) == [(severity, [])]


def test_an_unfinished_restore_is_reported(deployment: Deployment) -> None:
    layout = deployment.evidence().layouts["n2"]
    layout.epoch += 1
    layout.keyspaces.add(name="restoring:app")
    (finding,) = deployment.findings("restore", layouts={"n2": layout})
    assert finding.severity is WARNING
    assert "keyspace drop restoring:app" in finding.fix


def test_only_the_node_with_the_wrong_clock_is_named(deployment: Deployment) -> None:
    for view in deployment.views_of("n2"):
        view.clock_offset_ms = 400
    for view in deployment.nodes["n2"].peers:
        view.clock_offset_ms = -400
    (finding,) = deployment.findings("clocks")
    assert finding.nodes == ["n2"]
    assert "+400 ms" in finding.message


def test_a_silent_node_has_a_wrong_address_if_its_peers_reach_it(deployment: Deployment) -> None:
    deployment.silence("n2")
    assert summarize(deployment.findings("addresses")) == [(WARNING, ["n2"])]
    assert summarize(deployment.findings("health")) == [(WARNING, [])]
    for view in deployment.views_of("n2"):
        view.up = False
    assert deployment.findings("addresses") == []
    assert summarize(deployment.findings("health")) == [(WARNING, []), (WARNING, ["n2"])]
    deployment.silence("n3")
    assert deployment.findings("health")[0].severity is CRITICAL


def test_a_running_node_that_a_peer_cannot_reach(deployment: Deployment) -> None:
    deployment.views_of("n2")[0].up = False
    assert summarize(deployment.findings("addresses")) == [(CRITICAL, ["n2"])]


@pytest.mark.parametrize(("age_ms", "count"), [(HOUR_MS, 0), (HOUR_MS + 1, 1)])
def test_repair_is_overdue_after_six_intervals(
    deployment: Deployment, age_ms: int, count: int
) -> None:
    for name, node in deployment.nodes.items():
        deployment.change(name, uptime_ms=9 * HOUR_MS)
        for peer in node.peers:
            node.exchanges.add(keyspace="default", node_id=peer.node_id, age_ms=age_ms)
    assert len(deployment.findings("repair")) == count


def test_equal_findings_are_merged_and_printed_with_their_fix(deployment: Deployment) -> None:
    findings = deployment.findings(repair_paused=["n1", "n3"])
    assert format_text(deployment.evidence(), ["fsync", "repair"], findings, color=False) == (
        "OK        fsync\n"
        "WARNING   repair  n1, n3: automatic repair is paused\n"
        "                  Fix: Run 'dynakv-admin repair --resume'.\n"
        "\n"
        "Checked 3 of 3 nodes. Critical findings: 0. Warnings: 1."
    )


def test_the_help_lists_every_check(capsys: pytest.CaptureFixture[str]) -> None:
    assert terminal.exit_code("dynakv-admin", app, {}, ["doctor", "--help"]) == 0
    listed = capsys.readouterr().out.partition("Checks:\n")[2].partition("\n\n")[0]
    assert [line.split()[0] for line in listed.splitlines()] == list(CHECKS)
