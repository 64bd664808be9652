"""Tests of the keys of metadata entries."""

from dynakv.core.store import metadata


def test_metadata_entries_are_found_by_kind() -> None:
    entries = {
        metadata.group_key(metadata.GC_STATE, 0xFFFF_FFFF_FFFF_FFFF, 7): b"1",
        metadata.group_key(metadata.MERKLE_CHECKPOINT, 3, 255): b"2",
        metadata.peer_key(metadata.PEER, "n2/a"): b"3",
    }
    assert list(metadata.group_entries(entries, metadata.GC_STATE)) == [
        (0xFFFF_FFFF_FFFF_FFFF, 7, b"1")
    ]
    assert list(metadata.group_entries(entries, metadata.MERKLE_CHECKPOINT)) == [(3, 255, b"2")]
    assert list(metadata.peer_entries(entries, metadata.PEER)) == [("n2/a", b"3")]
    assert list(metadata.group_entries(entries, metadata.RECOVERING)) == []
