"""The protocol versions that a release supports, which let adjacent releases share a cluster.

A protocol version covers the messages between nodes and everything that is replicated: Raft log
entries and layouts. Each release supports a range of versions. The layout stores the *cluster
version*, and every node writes its messages in that version, even if it supports a newer one. The
meta leader raises the cluster version when all members support a newer one
(`node/topology/cluster_version.py`), and the version never decreases. etcd uses the same scheme.

Code that needs a new message, command or stored field must check `Layout.cluster_version` first.
CONTRIBUTING.md has the rules under "Compatibility between releases".
"""

from typing import Final

from msgspec import Struct

PROTOCOL_VERSION: Final = 8  # The newest version that this release supports.
# The newest version of the previous release. Release 0.2.0 has no previous release.
OLDEST_PROTOCOL_VERSION: Final = 8


class VersionRange(Struct, frozen=True, gc=False):
    """The protocol versions that a release supports, including both ends."""

    oldest: int
    newest: int

    def __contains__(self, version: int) -> bool:
        """Return True if a version is in the range."""
        return self.oldest <= version <= self.newest

    def __str__(self) -> str:
        """Return "version 8" or "versions 8 to 9"."""
        if self.oldest == self.newest:
            return f"version {self.newest}"
        return f"versions {self.oldest} to {self.newest}"

    def find_mismatch(self, cluster_version: int, subject: str) -> str | None:
        """Return the reason why a node with this range cannot run in a cluster, or None if it can.

        Args:
            cluster_version: The protocol version that the cluster uses.
            subject: The name of the node in the message, such as "this node".
        """
        if cluster_version in self:
            return None
        remedy = (
            f"A cluster cannot be downgraded, so run the newer release on {subject}"
            if cluster_version > self.newest
            else "Upgrade the whole cluster one release at a time, and wait for the cluster version"
            " to rise after each release"
        )
        return (
            f"the cluster version is {cluster_version}, but the release of {subject} supports only"
            f" protocol {self}. {remedy}"
        )


SUPPORTED_VERSIONS: Final = VersionRange(OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION)
