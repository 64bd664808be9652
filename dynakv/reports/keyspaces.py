"""The settings of a keyspace, as operators see them."""

from msgspec import Struct

from dynakv.client.keyspaces import KeyspaceInfo
from dynakv.core.topology.layout import Mode


class KeyspaceReport(Struct, frozen=True):
    """The settings of a keyspace. `n` is lower than `replicas` if the cluster has too few nodes."""

    name: str
    keyspace_id: str  # 16 hex digits
    mode: str
    replicas: int
    groups: int
    hash_tags: bool
    default_level: str | None  # None in Raft mode.
    default_ttl_ms: int
    redis_db: int | None
    n: int
    read_quorum: int
    write_quorum: int


def build_keyspace_report(keyspace: KeyspaceInfo) -> KeyspaceReport:
    """Return the report on one keyspace."""
    return KeyspaceReport(
        name=keyspace.name,
        keyspace_id=f"{keyspace.keyspace_id:016x}",
        mode=keyspace.mode,
        replicas=keyspace.replicas,
        groups=keyspace.groups,
        hash_tags=keyspace.hash_tags,
        default_level=None if keyspace.mode == Mode.RAFT.value else keyspace.default_level,
        default_ttl_ms=keyspace.default_ttl_ms,
        redis_db=keyspace.redis_db,
        n=keyspace.n,
        read_quorum=keyspace.read_quorum,
        write_quorum=keyspace.write_quorum,
    )
