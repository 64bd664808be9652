"""Names of facts say what they are about."""

from dynakv.core.store import metadata


def test_facts_are_found_by_kind() -> None:
    kept = {
        metadata.group_key(metadata.GC_STATE, 0xFFFF_FFFF_FFFF_FFFF, 7): b"1",
        metadata.group_key(metadata.MERKLE_CHECKPOINT, 3, 255): b"2",
        metadata.peer_key(metadata.PEER, "n2/a"): b"3",
    }
    assert list(metadata.group_entries(kept, metadata.GC_STATE)) == [
        (0xFFFF_FFFF_FFFF_FFFF, 7, b"1")
    ]
    assert list(metadata.group_entries(kept, metadata.MERKLE_CHECKPOINT)) == [(3, 255, b"2")]
    assert list(metadata.peer_entries(kept, metadata.PEER)) == [("n2/a", b"3")]
    assert list(metadata.group_entries(kept, metadata.RECOVERING)) == []
