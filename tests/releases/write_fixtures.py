"""Save this release's frames and data directories: python -m tests.releases.write_fixtures.

Run this once for each release, and never change the files after the release is published. The
optional argument is the release's number. The script needs libfaketime.
"""

import secrets
import sys
import tarfile
import tempfile
from collections import Counter
from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from typing import Any, Final
from unittest import mock

import msgspec
from msgspec import Struct, structs

from dynakv import Client, __version__
from dynakv.codec import frame
from dynakv.core.raft.messages import MemberId
from dynakv.core.record import make_value_record
from dynakv.core.statemachine import commands
from dynakv.core.statemachine.schema import ReplacementMember
from dynakv.core.store.operations import CountLiveResult
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.node.messages import raft
from dynakv.node.messages.peer import FailureReason, Header, PeerFailure, PeerRequest
from dynakv.node.messages.repair import ReplicaCountRequest
from dynakv.node.messages.replica import ReplicaScanRequest, ReplicaScanResponse
from dynakv.sim.env.network import Envelope, through_codec
from dynakv.sim.env.params import draw_raft_ring, draw_ring
from dynakv.sim.scenarios.leaderless import simulate_ring
from dynakv.sim.scenarios.raft import simulate_raft_ring
from tests.process.test_clocks import LIBRARY
from tests.releases import fixtures
from tests.releases.fixtures import SavedFrame, SavedKey

HEADER: Final = Header(PROTOCOL_VERSION, "n2", 1, 2, 3, 4, 5, 6)
SEEDS: Final = range(1, 3)
SECONDS: Final = 15
EXAMINED_MAX: Final = 2_000  # Messages of one type. Later ones rarely have a new feature.
FRAME_BYTES_MAX: Final = 6_000
CENTURY_S: Final = 99 * 365 * 86_400
# The node's clock is set back, so that no machine finds the saved timestamps in its future.
PAST_CLOCK: Final = {
    "LD_PRELOAD": str(LIBRARY),
    "FAKETIME": "-730d",
    "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    "FAKETIME_FORCE_MONOTONIC_FIX": "0",
}

# --- Frames ----------------------------------------------------------------------------------


def find_features(value: object) -> Iterator[str]:
    """Yield the types, enum members and non-empty fields that occur in a message."""
    if isinstance(value, Enum):
        yield repr(value)
    elif isinstance(value, Struct):
        yield type(value).__name__
        for name, field in structs.asdict(value).items():
            if field:
                yield f"{type(value).__name__}.{name}"
            yield from find_features(field)
    elif isinstance(value, list | tuple):
        for item in value:
            yield from find_features(item)


class FrameCollector:
    """Keeps each message that has a feature which no earlier message of its type had."""

    def __init__(self) -> None:
        self.frames: list[SavedFrame] = []
        self._examined: Counter[str] = Counter()
        self._features: set[tuple[str, str]] = set()

    def add(self, message: Any) -> None:
        name = type(message).__name__
        self._examined[name] += 1
        if self._examined[name] > EXAMINED_MAX:
            return
        features = {(name, feature) for feature in find_features(message)}
        if features <= self._features:
            return
        if isinstance(message, PeerRequest):
            part = frame.encode_request(7, 100, message)
        else:
            part = frame.encode_response(7, message)
        raw = frame.encode_frame(HEADER, [part])
        if len(raw) <= FRAME_BYTES_MAX:
            self._features |= features
            content = fixtures.describe_frame(frame.decode_frame(raw))
            self.frames.append(SavedFrame(name, raw, content))


def add_simulated_messages(collector: FrameCollector) -> None:
    """Pass the messages of a few simulations of each mode to `collector`."""

    def intercept(envelope: Envelope) -> Envelope:
        for _, message in (*envelope.requests, *envelope.responses):
            collector.add(message)
        return through_codec(envelope)

    with mock.patch("dynakv.sim.env.process.through_codec", intercept):
        for seed in SEEDS:
            simulate_ring(draw_ring(seed, SECONDS, nodes=4))
            simulate_raft_ring(draw_raft_ring(seed, SECONDS, nodes=4))


def rare_messages() -> list[object]:
    """Return the messages that short simulations may not send."""
    operations: tuple[commands.Operation, ...] = (
        commands.Put(b"k", b"v", 1, 0, commands.IfAbsent()),
        commands.Put(b"k", b"v", 0, 2, commands.IfPresent()),
        commands.Delete(b"k", commands.IfValue(b"v")),
        commands.Delete(b"k", commands.IfStamp(1, 2)),
        commands.Read(b"k", commands.IfUnchanged(1, 2, 3, 4)),
        commands.Read(b"k", commands.IfStillAbsent(1)),
        commands.Append(b"k", b"v", 1),
        commands.Overwrite(b"k", 1, b"v", 2),
        commands.Increment(b"k", -1, 2),
        *(commands.Expire(b"k", 1, 0, when) for when in commands.ExpireCondition),
        commands.Watch(b"k"),
    )
    results: tuple[commands.OperationResult, ...] = (
        commands.Applied(True, 1, 2, None, 3),
        commands.ConditionFailed(None),
        commands.InvalidOperation("a reason", whole_batch=True),
        commands.Skipped(),
        commands.SessionExpired(),
    )
    m1, m2, m3, m4 = map(MemberId, range(1, 5))
    member = ReplacementMember(MemberId(9), "n1", 2)
    restore = commands.RaftCommand(2, 3, (commands.Restore(b"k", b"v", 4, 1, 5),), 6, 8, 7, 9)
    records = [make_value_record(b"k", b"v", 1, 2)]
    return [
        ReplicaScanRequest(1, 2, [3], b"a", b"b", b"z", 4, keys_only=True),
        ReplicaScanResponse(records, b"k"),
        ReplicaCountRequest(1, 2, [3], 4, b"a", b"z"),
        CountLiveResult([2], [3], [1]),
        raft.ForwardScanRequest(1, 2, 3, b"a", b"b", b"z", 4, keys_only=True),
        raft.ForwardScanResponse(raft.RaftResult.OK, records, b"k", "n1"),
        raft.ForwardExportRequest(1, 2, 3, 4),
        raft.ForwardExportResponse(raft.RaftResult.OK, "n1", 2, 3, records, last=True),
        raft.ForwardProposeRequest(1, 2, 3, [restore]),
        *map(PeerFailure, FailureReason),
        raft.ForwardProposeRequest(1, 2, 3, [commands.RaftCommand(1, 2, operations, 3, 5, 4, 6)]),
        raft.ForwardProposeResponse([raft.RaftResult.OK], [results], "n1", 4),
        raft.ForwardCountRequest(1, 2, 3, b"a", b"z"),
        raft.ForwardCountResponse(raft.RaftResult.OK, 2, "n1", 1),
        raft.RaftHashRequest(1, 2, 3),
        raft.RaftHashResponse(1),
        raft.RaftCopyRequest(1, 2, 3),
        raft.RaftCopyResponse(m1, (m1, m2), (m3,), 4, 5, 6),
        raft.RaftRestartRequest(1, 2, 3, m4, (member,), is_source=True),
        raft.RaftRestartResponse(accepted=True),
    ]


def write_frames(path: Path) -> None:
    collector = FrameCollector()
    for message in rare_messages():
        collector.add(message)
    add_simulated_messages(collector)
    kinds = [kind for codec in frame.CODECS for kind in (codec.request, codec.response)]
    missing = {kind.message_type.__name__ for kind in kinds} - {f.name for f in collector.frames}
    if missing:
        sys.exit(f"Add an example of these messages to `rare_messages`: {sorted(missing)}")
    frames = sorted(collector.frames, key=lambda saved: saved.name)
    path.write_bytes(msgspec.json.Encoder().encode_lines(frames))


# --- Data directories ------------------------------------------------------------------------


def write_keys(client: Client, prefix: str) -> Iterator[SavedKey]:
    """Write keys in every state to both kinds of keyspace, and yield what a read must return."""
    for keyspace in ("default", "strong"):
        for name, value in (("text", b"value"), ("empty", b""), ("large", bytes(range(256)) * 20)):
            client.put(prefix + name, value, keyspace=keyspace)
            yield SavedKey(keyspace, prefix + name, value)
        client.put(prefix + "expiring", b"value", ttl=CENTURY_S, keyspace=keyspace)
        yield SavedKey(keyspace, prefix + "expiring", b"value", has_expiry=True)
        client.put(prefix + "expired", b"value", ttl=3_600, keyspace=keyspace)
        yield SavedKey(keyspace, prefix + "expired", None)
        client.put(prefix + "deleted", b"value", keyspace=keyspace)
        client.delete(prefix + "deleted", keyspace=keyspace)
        yield SavedKey(keyspace, prefix + "deleted", None)
    client.increment(prefix + "counter", 4, keyspace="strong")
    client.append(prefix + "counter", b"2", keyspace="strong")
    yield SavedKey("strong", prefix + "counter", b"42")


def write_directory(path: Path, kind: str) -> None:
    """Save a data directory that has rows both in its database and only in its commit log."""
    with tempfile.TemporaryDirectory() as scratch:
        directory = Path(scratch)
        names = ["n1", fixtures.KEYS_FILE]
        settings = {}
        if kind == "encrypted":
            (directory / fixtures.MASTER_KEY_FILE).touch(mode=0o600)
            (directory / fixtures.MASTER_KEY_FILE).write_text(secrets.token_hex(32))
            names.append(fixtures.MASTER_KEY_FILE)
            settings["auth.admin_password"] = fixtures.ADMIN_PASSWORD
        cluster = fixtures.single_node(directory, kind, **settings)
        keys: list[SavedKey] = []
        try:
            for prefix in ("flushed:", "logged:"):
                cluster[0].stop()
                cluster[0].start(env=PAST_CLOCK).wait_until_ready()
                client = fixtures.connect(cluster, kind)
                keys += write_keys(client, prefix)
        finally:
            cluster.close()
        (directory / fixtures.KEYS_FILE).write_bytes(msgspec.json.encode(keys))
        with tarfile.open(path, "w:xz") as archive:
            for name in names:
                archive.add(directory / name, name)


def main() -> None:
    folder = fixtures.FOLDER / (sys.argv[1] if sys.argv[1:] else __version__)
    folder.mkdir(exist_ok=True)
    for kind in fixtures.DIRECTORY_KINDS:
        write_directory(folder / f"{kind}.tar.xz", kind)
    write_frames(folder / fixtures.FRAMES_FILE)


if __name__ == "__main__":
    main()
