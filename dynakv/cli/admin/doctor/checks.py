"""The checks of `dynakv-admin doctor`, which are pure functions of the nodes' responses."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import Enum
from typing import Final, NamedTuple

from msgspec import Struct

from dynakv import limits
from dynakv.core.address import is_loopback, parse_address
from dynakv.core.store.disk_space import reserve_bytes
from dynakv.core.topology.layout import META_NAME, STAGING_PREFIX, meta_group_size
from dynakv.reports.cluster import ClusterStatus, Health
from dynakv.reports.raft import build_reports
from dynakv.reports.text import format_duration, format_size, format_time
from dynakv.v1 import raft_pb2, ring_pb2
from dynakv.v1.node_status_pb2 import GetNodeStatusResponse

# A disk is reported if its free space is below this fraction of its size, or below twice the
# reserve at which the node rejects writes.
DISK_FREE_SHARE_MIN: Final = 0.2
# The limits of the median and of the 99th percentile of a node's commit durations, each with the
# number of commits that makes the value meaningful.
COMMIT_P50_US_MAX: Final = 25_000
COMMIT_P50_SAMPLES_MIN: Final = 10
COMMIT_P99_US_MAX: Final = 250_000
COMMIT_P99_SAMPLES_MIN: Final = 500
# Repair is overdue after this many times `repair.interval_ms`, as in the alert rule.
REPAIR_INTERVALS_MAX: Final = 6

_FIX_CLOCK: Final = (
    "Synchronize all machines with the same NTP servers, and check with 'chronyc tracking' or"
    " 'timedatectl timesync-status'."
)
_FIX_DISK_SPACE: Final = (
    "Enlarge the volume, delete old snapshots ('dynakv-admin snapshot list'), or add a node."
)
_FIX_DISK_SPEED: Final = (
    "Put the data directory on a local SSD that no other busy program uses, or raise the volume's"
    " IOPS. A machine that is short of CPU also commits slowly."
)
_FIX_CERTIFICATE: Final = (
    "Issue a new certificate ('dynakv cert create-node', and 'create-ca' for the CA) and replace"
    " the files. The node loads them without a restart."
)


class Severity(Enum):
    """The urgency of a finding."""

    WARNING = "warning"  # The cluster works, but is at risk.
    CRITICAL = "critical"  # Requests fail or data is unprotected now.


class Finding(Struct, frozen=True):
    """One thing that is wrong, and its remedy. `--output json` prints these fields."""

    check: str
    severity: Severity
    nodes: list[str]  # Empty if the finding concerns the whole cluster.
    message: str
    fix: str


class Evidence(Struct, frozen=True):
    """The input of the checks. The mappings are by node ID, and lack nodes that did not respond."""

    status: ClusterStatus
    nodes: Mapping[str, GetNodeStatusResponse]
    layouts: Mapping[str, ring_pb2.GetRingStateResponse]
    raft: Mapping[str, raft_pb2.ListRaftGroupsResponse]
    dial_errors: Mapping[str, Mapping[str, str]]  # For each node, the errors by listener.
    repair_paused: Sequence[str]
    backup_age_ms_max: int


class _Fault(NamedTuple):
    """A finding of one check on one node, or on the whole cluster if `node` is empty."""

    node: str
    message: str
    fix: str
    is_critical: bool = False


def run_checks(evidence: Evidence, checks: Iterable[str]) -> list[Finding]:
    """Run the named checks. Equal findings on several nodes are merged into one."""
    findings = []
    for check in checks:
        nodes_by_fault: dict[_Fault, list[str]] = defaultdict(list)
        for fault in CHECKS[check](evidence):
            nodes_by_fault[fault._replace(node="")] += [fault.node] if fault.node else []
        for fault, nodes in nodes_by_fault.items():
            severity = Severity.CRITICAL if fault.is_critical else Severity.WARNING
            findings.append(Finding(check, severity, nodes, fault.message, fault.fix))
    return findings


def _reported(
    evidence: Evidence, kinds: Sequence[str], fix: str, *, is_critical: bool = True
) -> Iterator[_Fault]:
    """Yield the problems of these kinds that the nodes have found themselves."""
    for name, node in evidence.nodes.items():
        for problem in node.problems:
            if problem.kind in kinds:
                yield _Fault(name, problem.message, fix, is_critical)


def _check_health(evidence: Evidence) -> Iterator[_Fault]:
    status = evidence.status
    if not status.nodes:
        for problem in status.problems:
            message, _, fix = problem.partition(". ")
            yield _Fault("", message, fix, is_critical=True)
    elif status.health is not Health.HEALTHY:
        fix = "Resolve the other findings, and then the problems that 'dynakv-admin status' lists."
        yield _Fault("", status.summary, fix, status.health is not Health.DEGRADED)
    for node in status.nodes:
        if node.node not in evidence.nodes and not _is_up_for_peers(evidence, node.node):
            fix = (
                "Start the node, and read its log if it stops again. If it is permanently lost,"
                " run 'dynakv-admin replace' or 'dynakv-admin remove'."
            )
            yield _Fault(node.node, f"did not respond ({node.error})", fix)


def _is_up_for_peers(evidence: Evidence, name: str) -> bool:
    peers = (peer for node in evidence.nodes.values() for peer in node.peers)
    return any(peer.node_id == name and peer.up for peer in peers)


def _check_meta_group(evidence: Evidence) -> Iterator[_Fault]:
    layout = max(evidence.layouts.values(), key=lambda state: state.epoch)
    groups = build_reports({**evidence.raft})
    leader = next((g.leader_state for g in groups if g.keyspace == META_NAME), None)
    if leader is None:
        message = "no leader responded, so keyspaces, users and members may not be changeable"
        fix = "Start a majority of the members that 'dynakv-admin raft status' shows for (meta)."
        yield _Fault("", message, fix)
        return
    weighted = [member for member in layout.members if member.weight]
    size, wanted = 1 + len(leader.followers), meta_group_size(len(weighted))
    if size < wanted and not layout.HasField("change"):
        member = weighted[0]
        fix = (
            "Start all nodes and apply any ring change, even one that changes nothing: run"
            f" 'dynakv-admin set-weight {member.node_id} {member.weight}' and"
            " 'dynakv-admin ring apply'."
        )
        yield _Fault("", f"the meta group has {size} members, but could have {wanted}", fix)


def _check_clocks(evidence: Evidence) -> Iterator[_Fault]:
    yield from _reported(evidence, ("clock_out_of_sync", "clock_behind"), _FIX_CLOCK)
    warning_ms = limits.clock.OFFSET_WARNING_MS
    for node in evidence.status.nodes:
        if abs(node.clock_offset_ms or 0) > warning_ms:
            offset = f"{node.clock_offset_ms:+,} ms"
            message = f"the clock is {offset} off the other nodes, more than {warning_ms} ms"
            yield _Fault(node.node, message, _FIX_CLOCK)
        if node.clock_jumps:
            fix = (
                "Let NTP slew the clock instead of stepping it, and do not suspend the machine."
                " The count restarts with the node."
            )
            yield _Fault(node.node, f"clock jumps since the start: {node.clock_jumps}", fix)


def _check_open_files(evidence: Evidence) -> Iterator[_Fault]:
    for name, node in evidence.nodes.items():
        host, clients = node.host, node.load.clients
        if host.open_files_max < host.open_files_needed:
            message = (
                f"may open only {host.open_files_max:,} files, but limits.connections_max needs"
                f" {host.open_files_needed:,}"
            )
            fix = (
                f"Raise the hard limit to {limits.server.OPEN_FILES_MAX} (LimitNOFILE in systemd,"
                " --ulimit nofile in Docker) or lower limits.connections_max, and restart the node."
            )
            yield _Fault(name, message, fix)
        if clients.rejected_connections:
            message = (
                f"has rejected {clients.rejected_connections:,} client connections since its"
                f" start, at its limit of {clients.connections_max:,}"
            )
            fix = "Make the clients reuse their connections, or raise limits.connections_max."
            yield _Fault(name, message, fix)


def _check_disk_space(evidence: Evidence) -> Iterator[_Fault]:
    for name, node in evidence.nodes.items():
        free, total = node.host.disk_free_bytes, node.host.disk_total_bytes
        reserve = reserve_bytes(total)
        if node.disk_full or free < max(DISK_FREE_SHARE_MIN * total, 2 * reserve):
            verb = "rejects" if node.disk_full else "will reject"
            message = (
                f"has {format_size(free)} of {format_size(total)} free, and {verb} writes below"
                f" {format_size(reserve)}"
            )
            in_memory = evidence.status.in_memory
            fix = "Raise storage.in_memory_bytes_max." if in_memory else _FIX_DISK_SPACE
            yield _Fault(name, message, fix, node.disk_full)


def _check_fsync(evidence: Evidence) -> Iterator[_Fault]:
    yield from _reported(evidence, ("disk_stalled", "disk_backlogged"), _FIX_DISK_SPEED)
    for name, node in evidence.nodes.items():
        host = node.host
        if (host.commits >= COMMIT_P50_SAMPLES_MIN and host.commit_p50_us > COMMIT_P50_US_MAX) or (
            host.commits >= COMMIT_P99_SAMPLES_MIN and host.commit_p99_us > COMMIT_P99_US_MAX
        ):
            message = (
                f"commits since the start took {host.commit_p50_us // 1000} ms at the median and"
                f" {host.commit_p99_us // 1000} ms at the 99th percentile, but should stay below"
                f" {COMMIT_P50_US_MAX // 1000} ms and {COMMIT_P99_US_MAX // 1000} ms"
            )
            yield _Fault(name, message, _FIX_DISK_SPEED)


def _check_addresses(evidence: Evidence) -> Iterator[_Fault]:
    for report in evidence.status.nodes:
        name, node = report.node, evidence.nodes.get(report.node)
        if node is None:
            if _is_up_for_peers(evidence, name):
                yield _describe_dial_error(name, "client", report.address, report.error)
            continue
        for listener, error in evidence.dial_errors.get(name, {}).items():
            yield _describe_dial_error(name, listener, node.advertised[listener], error)
        peer_address = node.advertised.get("peer", "")
        if _is_remote(peer_address) and not _is_remote(node.advertised.get("client", "")):
            message = "advertises no client address that other machines can use"
            yield _Fault(name, message, "Set listen.client or listen.advertise_client.")
        cut_off = [
            other.node_id
            for other in evidence.nodes.values()
            if any(peer.node_id == name and not peer.up for peer in other.peers)
        ]
        if cut_off:
            message = f"is running, but {', '.join(cut_off)} cannot reach it at {peer_address}"
            fix = (
                "Open the peer port between all nodes in both directions, and check"
                " listen.advertise. The nodes' logs show TLS failures as tls_handshake_failed."
            )
            yield _Fault(name, message, fix, is_critical=True)


def _describe_dial_error(node: str, listener: str, address: str, error: str) -> _Fault:
    message = f"this machine cannot reach the advertised {listener} address {address} ({error})"
    fix = (
        f"Set listen.advertise_{listener} to an address at which clients reach this node, or open"
        " the port. If clients use another network than this machine, run the check there."
    )
    return _Fault(node, message, fix)


def _is_remote(address: str) -> bool:
    return bool(address) and not is_loopback(parse_address(address)[0])


def _check_settings(evidence: Evidence) -> Iterator[_Fault]:
    nodes = [node for node in evidence.nodes.values() if node.HasField("host")]
    for setting in sorted({name for node in nodes for name in node.host.settings}):
        values = {node.node_id: node.host.settings.get(setting, "not set") for node in nodes}
        if difference := _describe_difference(values):
            fix = f"Give {setting} one value everywhere, and restart the nodes one at a time."
            must_agree = any(setting in node.shared_settings for node in nodes)
            yield _Fault("", f"{setting} is {difference}", fix, must_agree)
    if difference := _describe_difference({n: s.version for n, s in evidence.nodes.items()}):
        yield _Fault("", f"the version is {difference}", "Finish the rolling upgrade.")


def _describe_difference(values: Mapping[str, str]) -> str:
    """Describe which nodes have which value, or return "" if all have the same one."""
    nodes_by_value: dict[str, list[str]] = defaultdict(list)
    for node, value in values.items():
        nodes_by_value[value].append(node)
    parts = [f"{value} on {', '.join(nodes)}" for value, nodes in nodes_by_value.items()]
    return "; ".join(parts) if len(parts) > 1 else ""


def _check_certificates(evidence: Evidence) -> Iterator[_Fault]:
    for fault in _reported(evidence, ("certificate_expiring",), _FIX_CERTIFICATE):
        node = evidence.nodes[fault.node]
        expires_ms = min(node.tls.certificate_expires_ms, node.tls.ca_expires_ms)
        yield fault._replace(is_critical=expires_ms <= node.wall_ms)
    fix = "Correct the files before the node restarts, because it cannot start with them."
    yield from _reported(evidence, ("certificate_reload_failed",), fix, is_critical=False)


def _check_security(evidence: Evidence) -> Iterator[_Fault]:
    fix = "Set auth.enabled = true, and restart the node."
    yield from _reported(evidence, ("authentication_off",), fix)
    for name, node in evidence.nodes.items():
        for setting, path in sorted(node.host.world_readable_files.items()):
            fix = (
                f"Run 'chmod o-rwx {path}', or in Kubernetes set defaultMode: 0440 on the volume."
                " Replace the secret if untrusted users could read it."
            )
            yield _Fault(name, f"every local user may read {setting}", fix)


def _check_repair(evidence: Evidence) -> Iterator[_Fault]:
    intervals_ms = []
    for name, node in evidence.nodes.items():
        if node.host.settings.get("repair.enabled") == "false":
            fix = "Set repair.enabled = true on all nodes, and restart them one at a time."
            yield _Fault(name, "automatic repair is turned off", fix)
        if name in evidence.repair_paused:
            yield _Fault(name, "automatic repair is paused", "Run 'dynakv-admin repair --resume'.")
        intervals_ms.append(int(node.host.settings.get("repair.interval_ms", "0")))
    age_ms_max = REPAIR_INTERVALS_MAX * max(intervals_ms)
    # A node loses its record of past repairs when it restarts.
    uptime_ms = min(node.uptime_ms for node in evidence.nodes.values())
    fix = (
        "Start all nodes and run 'dynakv-admin repair --wait'. If repair cannot keep up, raise"
        " repair.duty_cycle_percent or repair.interval_ms."
    )
    for repair in evidence.status.repairs:
        age_ms = uptime_ms if repair.oldest_ms is None else repair.oldest_ms
        if repair.pairs and 0 < age_ms_max < age_ms:
            message = (
                f"keyspace {repair.keyspace} has had no full repair for {format_duration(age_ms)},"
                f" which is more than {format_duration(age_ms_max)}"
            )
            yield _Fault("", message, fix)
    fix = "Remove the cause that the message names, and run 'dynakv-admin repair --wait'."
    yield from _reported(evidence, ("replicas_diverge",), fix)


def _check_backup(evidence: Evidence) -> Iterator[_Fault]:
    node = max(evidence.nodes.values(), key=lambda node: node.last_backup_started_ms)
    started_ms = node.last_backup_started_ms
    if not started_ms:
        fix = "Run 'dynakv-admin backup create --to URL', and schedule it."
        yield _Fault("", "the cluster has never been backed up", fix)
    elif node.wall_ms - started_ms > evidence.backup_age_ms_max:
        message = (
            f"the last good backup started at {format_time(started_ms)}, more than"
            f" {format_duration(evidence.backup_age_ms_max)} ago"
        )
        fix = "Read the log of the scheduled backup, and run 'dynakv-admin backup create --to URL'."
        yield _Fault("", message, fix)


def _check_restore(evidence: Evidence) -> Iterator[_Fault]:
    layout = max(evidence.layouts.values(), key=lambda state: state.epoch)
    for keyspace in layout.keyspaces:
        if keyspace.name.startswith(STAGING_PREFIX):
            message = f"keyspace {keyspace.name} holds an unfinished restore, which uses disk space"
            fix = (
                "If no restore is running, resume it with the same 'dynakv-admin backup restore'"
                f" command, or abandon it with 'dynakv-admin keyspace drop {keyspace.name}'."
            )
            yield _Fault("", message, fix)


# The checks by their stable names, in the order of the output. All except "health" need the status
# of at least one node.
CHECKS: Final[dict[str, Callable[[Evidence], Iterable[_Fault]]]] = {
    "health": _check_health,
    "meta-group": _check_meta_group,
    "clocks": _check_clocks,
    "open-files": _check_open_files,
    "disk-space": _check_disk_space,
    "fsync": _check_fsync,
    "addresses": _check_addresses,
    "settings": _check_settings,
    "certificates": _check_certificates,
    "security": _check_security,
    "repair": _check_repair,
    "backup": _check_backup,
    "restore": _check_restore,
}
