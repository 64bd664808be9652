"""Test clusters in which some nodes act as the next release."""

from copy import deepcopy

from msgspec.structs import replace

from dynakv.core.topology.layout import encode
from dynakv.core.versions import PROTOCOL_VERSION, VersionRange
from dynakv.node.messages.client import GetRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.topology import PushLayoutRequest
from tests.support.cluster import Cluster, put_response_of, value_of

OLD, NEW = PROTOCOL_VERSION, PROTOCOL_VERSION + 1
THIS_RELEASE, NEXT_RELEASE = VersionRange(OLD, OLD), VersionRange(OLD, NEW)


def start_cluster() -> Cluster:
    cluster = Cluster(groups=1, config={"versions": THIS_RELEASE})
    cluster.pass_ms(1_000)
    return cluster


def install(cluster: Cluster, release: VersionRange, *node_ids: str) -> None:
    """Restart the nodes one after another with a release, and let the cluster settle."""
    cluster.config["versions"] = release
    for node_id in node_ids:
        cluster.restart(node_id, starts=cluster.nodes[node_id].context.store.persisted.starts + 1)
        for _ in range(100):
            cluster.pass_ms(100)


def versions(cluster: Cluster) -> list[int]:
    return [node.header().version for node in cluster.nodes.values()]


def events(cluster: Cluster, name: str) -> list[dict[str, object]]:
    return [dict(event.fields) for event in cluster.events if event.event == name]


def test_the_version_rises_only_after_the_last_node_was_upgraded() -> None:
    cluster = start_cluster()
    for node_id in ("n1", "n2", "n3"):
        assert versions(cluster) == [OLD] * 3
        install(cluster, NEXT_RELEASE, node_id)
        put_response_of(cluster.put(b"k", node_id.encode(), at=node_id))
        for at in cluster.nodes:
            assert value_of(cluster.request(GetRequest("default", [b"k"]), at)) == node_id.encode()
    assert versions(cluster) == [NEW] * 3
    assert events(cluster, "cluster_version_raised") == [{"previous": OLD, "version": NEW}] * 3
    assert not events(cluster, "peer_incompatible")
    cluster.restart("n1", starts=9)
    assert versions(cluster) == [NEW] * 3


def test_a_member_that_is_down_blocks_the_version_and_may_return_with_the_old_release() -> None:
    cluster = start_cluster()
    install(cluster, NEXT_RELEASE, "n3", "n1")
    cluster.move_meta_leader("n1")
    stopped = cluster.nodes.pop("n3")
    install(cluster, NEXT_RELEASE, "n2")
    assert versions(cluster) == [OLD] * 2
    cluster.nodes["n3"] = stopped
    install(cluster, THIS_RELEASE, "n3")
    assert versions(cluster) == [OLD] * 3
    assert not events(cluster, "peer_incompatible")
    install(cluster, NEXT_RELEASE, "n3")
    assert versions(cluster) == [NEW] * 3


def test_a_directory_from_before_the_version_rose_catches_up() -> None:
    cluster = start_cluster()
    before = deepcopy(cluster.disks["n3"])
    install(cluster, NEXT_RELEASE, "n1", "n2", "n3")
    cluster.disks["n3"] = before
    install(cluster, NEXT_RELEASE, "n3")
    assert versions(cluster) == [NEW] * 3


def test_a_node_that_has_not_applied_the_new_version_yet_is_accepted() -> None:
    cluster = start_cluster()
    install(cluster, NEXT_RELEASE, "n1", "n2", "n3")
    lagging = replace(cluster.nodes["n2"].header(), version=OLD)
    assert cluster.nodes["n1"].handle_header(lagging, cluster.now)
    assert not cluster.nodes["n1"].handle_header(replace(lagging, newest_version=OLD), cluster.now)


def test_a_layout_with_an_unsupported_or_lower_version_is_rejected() -> None:
    cluster = start_cluster()

    def push(version: int) -> list[object]:
        layout = cluster.nodes["n1"].layout
        newer = replace(layout, epoch=layout.epoch + 1, cluster_version=version)
        return cluster.request(PushLayoutRequest(encode(newer)))

    assert push(NEW) == [PeerFailure(FailureReason.UNSUPPORTED)]
    install(cluster, NEXT_RELEASE, "n1", "n2", "n3")
    assert push(OLD) == [PeerFailure(FailureReason.UNSUPPORTED)]
    assert versions(cluster) == [NEW] * 3
