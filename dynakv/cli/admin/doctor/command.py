"""The collection of the evidence for `dynakv-admin doctor`, and the command's output."""

import asyncio
import json
from collections.abc import Sequence
from typing import Final

import msgspec

from dynakv.cli.admin.doctor.checks import CHECKS, Evidence, Finding, Severity, run_checks
from dynakv.cli.common import fanout, formats
from dynakv.cli.common.connection import AdminConnection, NodeRoute
from dynakv.cli.common.tables import GREEN, RED, YELLOW, colorize, use_color
from dynakv.core.address import parse_address
from dynakv.core.recipient import Recipient
from dynakv.errors import DynaKVError, UnreachableError, UsageError
from dynakv.reports.cluster import ClusterStatus, Health, build_status
from dynakv.v1.node_status_pb2 import GetNodeStatusResponse

EXIT_CODES: Final = {Severity.WARNING: 2, Severity.CRITICAL: 3}

_COLORS: Final = {Severity.WARNING: YELLOW, Severity.CRITICAL: RED}
_LABEL_WIDTH: Final = max(len(severity.name) for severity in Severity)


async def run(
    endpoints: list[str], skipped: Sequence[str], backup_age_ms_max: int, *, json_output: bool
) -> int:
    """Run all checks except the `skipped` ones, print the findings, and return the exit code."""
    if unknown := [name for name in skipped if name not in CHECKS]:
        raise UsageError(f"--skip: {unknown[0]!r} is not a check; there are {', '.join(CHECKS)}")
    evidence = await collect_evidence(endpoints, backup_age_ms_max)
    # Without the status of any node, the other checks would pass for lack of evidence.
    checks = [name for name in CHECKS if name not in skipped] if evidence.nodes else ["health"]
    findings = run_checks(evidence, checks)
    if json_output:
        print(json.dumps(msgspec.to_builtins({"checks": checks, "findings": findings}), indent=2))
    else:
        print(format_text(evidence, checks, findings, color=use_color()))
    return max((EXIT_CODES[finding.severity] for finding in findings), default=0)


async def collect_evidence(endpoints: list[str], backup_age_ms_max: int) -> Evidence:
    """Query all nodes and dial their advertised addresses.

    Raises:
        UnreachableError: No node has responded.
    """
    cluster = await fanout.query_cluster(
        endpoints, busy_timeout_ms=fanout.BUSY_TIMEOUT_MS, with_meta_group=True
    )
    status = build_status(cluster)
    if status.health is Health.UNKNOWN:
        raise UnreachableError(status.summary.removeprefix("UNKNOWN - "))
    members = {node.node for node in status.nodes}
    replies = {
        reply.status.node_id: reply
        for reply in cluster.replies.values()
        if reply.status is not None and reply.status.node_id in members
    }
    nodes = {name: reply.status for name, reply in sorted(replies.items()) if reply.status}
    paused, dial_errors = await asyncio.gather(
        _find_paused_repairs(status, endpoints),
        asyncio.gather(*map(_dial_listeners, nodes.values())),
    )
    return Evidence(
        status=status,
        nodes=nodes,
        layouts={name: reply.state for name, reply in replies.items() if reply.state},
        raft={name: reply.raft for name, reply in replies.items() if reply.raft},
        dial_errors=dict(zip(nodes, dial_errors, strict=True)),
        repair_paused=paused,
        backup_age_ms_max=backup_age_ms_max,
    )


async def _find_paused_repairs(status: ClusterStatus, endpoints: Sequence[str]) -> list[str]:
    async def is_paused(connection: AdminConnection) -> bool:
        return (await connection.tasks(fanout.BUSY_TIMEOUT_MS)).repair_paused

    routes = {
        node.node: NodeRoute(Recipient(node.node), node.address, endpoints)
        for node in status.nodes
        if node.state == "up"
    }
    results = await fanout.call_each(routes, is_paused, fanout.BUSY_TIMEOUT_MS)
    return [node for node, result in results.items() if result is True]


async def _dial_listeners(node: GetNodeStatusResponse) -> dict[str, str]:
    """Return the error for each of a node's client listeners whose advertised address fails.

    The peer port is left out, because a firewall may rightly allow only the other nodes to use it.
    """
    listeners = [name for name in ("client", "redis", "http") if name in node.advertised]
    errors = await asyncio.gather(
        *(
            _call_client_port(node) if name == "client" else _connect(node.advertised[name])
            for name in listeners
        )
    )
    return {name: error for name, error in zip(listeners, errors, strict=True) if error}


async def _call_client_port(node: GetNodeStatusResponse) -> str:
    """Return "" if the advertised client address leads to this very node, and else the error."""

    async def call(connection: AdminConnection) -> None:
        await connection.node_status(fanout.BUSY_TIMEOUT_MS)

    route = NodeRoute(Recipient(node.node_id, node.cluster_id), node.advertised["client"])
    try:
        results = await fanout.call_each({node.node_id: route}, call, fanout.BUSY_TIMEOUT_MS)
    except DynaKVError as error:  # A server of another cluster has rejected the credentials.
        return str(error)
    return results[node.node_id] or ""


async def _connect(address: str) -> str:
    """Return "" if a TCP connection to the address succeeds, and else the error."""
    timeout_s = formats.request_timeout_ms(fanout.BUSY_TIMEOUT_MS) / 1000
    try:
        async with asyncio.timeout(timeout_s):
            _, writer = await asyncio.open_connection(*parse_address(address))
    except TimeoutError:
        return f"no answer within {timeout_s:g} s"
    except ConnectionError:
        return "no connection"
    except (OSError, ValueError) as error:
        return str(error)
    writer.close()
    return ""


def format_text(
    evidence: Evidence, checks: Sequence[str], findings: Sequence[Finding], *, color: bool
) -> str:
    """Format one line for each check that passed, and two for each finding and its remedy."""
    width = max(map(len, checks), default=0)
    lines = []
    for check in checks:
        found = [finding for finding in findings if finding.check == check]
        if not found:
            lines.append(f"{colorize('OK'.ljust(_LABEL_WIDTH), GREEN if color else None)}  {check}")
        for finding in found:
            label = finding.severity.name.ljust(_LABEL_WIDTH)
            label = colorize(label, _COLORS[finding.severity] if color else None)
            subject = f"{', '.join(finding.nodes)}: " if finding.nodes else ""
            lines.append(f"{label}  {check:<{width}}  {subject}{finding.message}")
            lines.append(f"{'':<{_LABEL_WIDTH + width + 2}}  Fix: {finding.fix}")
    critical = sum(finding.severity is Severity.CRITICAL for finding in findings)
    total = len(evidence.status.nodes)
    scope = f"Checked {len(evidence.nodes)} of {total} nodes. " if total else ""
    return "\n".join(
        [*lines, "", f"{scope}Critical findings: {critical}. Warnings: {len(findings) - critical}."]
    )
