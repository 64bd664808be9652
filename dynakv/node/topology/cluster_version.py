"""Raises the cluster version when every member runs a release that supports a newer one.

`core/versions.py` describes the scheme. The header of every frame states the newest version that
its sender supports. A member that is down blocks the change, because it may come back with an older
release. The new version is committed like any other layout, so it survives a change of the meta
leader and reaches every member.
"""

from msgspec.structs import replace

from dynakv.node.state.context import Context
from dynakv.node.topology.changes import LayoutChanges


class ClusterVersionMonitor:
    """Watches the members' versions while this node supports more than the cluster uses."""

    def __init__(self, ctx: Context, changes: LayoutChanges) -> None:
        """Prepare to commit a new cluster version through `changes`; see `start`."""
        self._ctx = ctx
        self._changes = changes
        self._version = ctx.topology.layout.cluster_version

    def start(self) -> None:
        """Start the periodic check, and log every change of the cluster version."""
        self._ctx.topology.subscribe(self._on_layout_change)
        self._schedule_poll()

    def _on_layout_change(self) -> None:
        version = self._ctx.topology.layout.cluster_version
        if version != self._version:
            self._ctx.runtime.log_event(
                "cluster_version_raised", previous=self._version, version=version
            )
            self._version = version

    def _schedule_poll(self) -> None:
        ctx = self._ctx
        if ctx.topology.layout.cluster_version < ctx.config.versions.newest:
            due_ms = ctx.runtime.now.mono_ms + ctx.config.heartbeat_interval_ms
            ctx.runtime.call_at(due_ms, self._poll)

    def _poll(self) -> None:
        self._schedule_poll()
        topology = self._ctx.topology
        layout, version = topology.layout, self._common_version()
        # A restored node may have lost a newer layout, with members that it does not know.
        if version > layout.cluster_version and self._changes.is_idle and not topology.restored:
            self._changes.publish(replace(layout, epoch=layout.epoch + 1, cluster_version=version))

    def _common_version(self) -> int:
        """Return the newest version that all members support, or 0 if a member is down."""
        peers = self._ctx.peers
        versions = [peers[peer].newest_version if peers.is_up(peer) else 0 for peer in peers.ids]
        return min([self._ctx.config.versions.newest, *versions])
