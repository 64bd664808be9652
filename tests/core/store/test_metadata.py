"""Names of facts say what they are about."""

from dynakv.core.store import metadata


def test_facts_are_found_by_kind() -> None:
    kept = {
        metadata.group_name(metadata.CUT, 0xFFFF_FFFF_FFFF_FFFF, 7): b"1",
        metadata.group_name(metadata.CLEAN, 3, 255): b"2",
        metadata.peer_name(metadata.PEER, "n2/a"): b"3",
    }
    assert list(metadata.about_groups(kept, metadata.CUT)) == [(0xFFFF_FFFF_FFFF_FFFF, 7, b"1")]
    assert list(metadata.about_groups(kept, metadata.CLEAN)) == [(3, 255, b"2")]
    assert list(metadata.about_peers(kept, metadata.PEER)) == [("n2/a", b"3")]
    assert list(metadata.about_groups(kept, metadata.RECOVERING)) == []
