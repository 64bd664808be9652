"""This code must read the frames and the data directories that each saved release wrote.

Delete a release's folder when its protocol version is no longer supported.
"""

import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from dynakv.codec import frame
from dynakv.core.topology import layout
from dynakv.core.versions import OLDEST_PROTOCOL_VERSION
from dynakv.node.messages.topology import FetchLayoutResponse, PushLayoutRequest
from dynakv.v1 import node_internal_pb2 as pb
from tests.releases import fixtures
from tests.releases.fixtures import SavedFrame, SavedKey

RELEASES = sorted(path.parent for path in fixtures.FOLDER.glob(f"*/{fixtures.FRAMES_FILE}"))
each_release = pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)


def read_frames(release: Path) -> Iterator[tuple[SavedFrame, frame.Frame]]:
    lines = (release / fixtures.FRAMES_FILE).read_bytes()
    for saved in msgspec.json.Decoder(SavedFrame).decode_lines(lines):
        yield saved, frame.decode_frame(saved.raw)


def without_new_fields(current: Any, saved: Any) -> Any:
    """Return `current` without the fields that did not exist when `saved` was written."""
    if isinstance(current, dict) and isinstance(saved, dict):
        return {k: without_new_fields(v, saved[k]) for k, v in current.items() if k in saved}
    if isinstance(current, list) and isinstance(saved, list) and len(current) == len(saved):
        return list(map(without_new_fields, current, saved))
    return current


def test_the_oldest_supported_version_has_fixtures() -> None:
    versions = {next(read_frames(release))[1].header.version for release in RELEASES}
    assert OLDEST_PROTOCOL_VERSION in versions


@each_release
def test_saved_frames_decode_to_the_same_messages(release: Path) -> None:
    for saved, decoded in read_frames(release):
        content = fixtures.describe_frame(decoded)
        assert without_new_fields(content, saved.content) == saved.content, saved.name


@each_release
def test_the_messages_of_a_saved_release_are_encoded_as_that_release_expects(release: Path) -> None:
    for saved, decoded in read_frames(release):
        parts = [frame.encode_response(*response) for response in decoded.responses]
        for (call_id, request), timeout_ms in zip(
            decoded.requests, decoded.timeouts_ms, strict=True
        ):
            assert request is not None, saved.name
            parts.append(frame.encode_request(call_id, timeout_ms, request))
        encoded = frame.encode_frame(decoded.header, parts)
        assert pb.Frame.FromString(encoded) == pb.Frame.FromString(saved.raw), saved.name


@each_release
def test_saved_layouts_keep_their_digest(release: Path) -> None:
    """Nodes compute the digest of their layout, and reject a peer that computes another one."""
    encoded_layouts = [
        message.layout
        for _, decoded in read_frames(release)
        for _, message in (*decoded.requests, *decoded.responses)
        if isinstance(message, PushLayoutRequest | FetchLayoutResponse)
    ]
    assert encoded_layouts
    for encoded in encoded_layouts:
        assert layout.encode(layout.decode(encoded)) == encoded


@each_release
@pytest.mark.slow
@pytest.mark.parametrize("kind", fixtures.DIRECTORY_KINDS)
def test_a_node_serves_a_saved_data_directory(release: Path, kind: str, tmp_path: Path) -> None:
    with tarfile.open(release / f"{kind}.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    keys = msgspec.json.decode((tmp_path / fixtures.KEYS_FILE).read_bytes(), type=list[SavedKey])
    cluster = fixtures.single_node(tmp_path, kind)
    try:
        with cluster.logs_on_failure():
            cluster[0].start().wait_until_ready()
            client = fixtures.connect(cluster, kind)
            for saved in keys:
                assert client.get(saved.key, keyspace=saved.keyspace) == saved.value, saved
                if saved.value is not None:
                    entry = client.get_entry(saved.key, keyspace=saved.keyspace)
                    assert entry is not None
                    assert (entry.expires_at is not None) == saved.has_expiry, saved
            client.put("logged:text", b"new")
            assert client.get("logged:text") == b"new"
            assert client.increment("logged:counter", keyspace="strong") == 43
            # A salvage would also have made the keys readable.
            assert not [event for event in cluster[0].events() if "salvage" in event]
    finally:
        cluster.close()
