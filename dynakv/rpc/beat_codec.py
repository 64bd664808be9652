"""Heartbeats as bytes; the frames they travel in are of `rpc/codec.py`."""

from dynakv.core.store.disk_space import Fullness
from dynakv.errors import PeerError
from dynakv.node.messages import Beat, Beaten
from dynakv.v1 import node_internal_pb2 as pb


def fill_beat(out: pb.Beat, beat: Beat) -> None:
    """Write a Beat into its wire form."""
    out.cluster_id = beat.cluster_id
    out.layout_digest = beat.layout_digest
    out.wall_ms = beat.wall_ms
    out.client_address = beat.client_address
    out.epoch = beat.epoch
    out.known_life = beat.known_life
    out.known_sequence = beat.known_sequence
    out.alike.update(beat.alike)
    out.SetInParent()


def beat_of(beat: pb.Beat) -> Beat:
    """Return a Beat. Raises PeerError where its clock is none."""
    _check_clock(beat.wall_ms)
    return Beat(
        beat.cluster_id,
        beat.layout_digest,
        beat.wall_ms,
        beat.client_address,
        beat.epoch,
        beat.known_life,
        beat.known_sequence,
        dict(beat.alike),
    )


def fill_beaten(out: pb.Beaten, beaten: Beaten) -> None:
    """Write a reply to a Beat into its wire form."""
    out.cluster_id = beaten.cluster_id
    out.layout_digest = beaten.layout_digest
    out.wall_ms = beaten.wall_ms
    out.client_address = beaten.client_address
    out.was_alive_ms = beaten.was_alive_ms
    out.up_ms = beaten.up_ms
    out.epoch = beaten.epoch
    out.life = beaten.life
    out.known_life = beaten.known_life
    out.known_sequence = beaten.known_sequence
    out.fullness = beaten.fullness
    out.SetInParent()


def beaten_of(beaten: pb.Beaten) -> Beaten:
    """Return a reply to a Beat. Raises PeerError where its clock is none."""
    _check_clock(beaten.wall_ms)
    return Beaten(
        beaten.cluster_id,
        beaten.layout_digest,
        beaten.wall_ms,
        beaten.client_address,
        beaten.was_alive_ms,
        beaten.up_ms,
        beaten.epoch,
        beaten.life,
        beaten.known_life,
        beaten.known_sequence,
        Fullness(min(beaten.fullness, Fullness.BRIMFUL)),
    )


def _check_clock(wall_ms: int) -> None:
    if wall_ms >> 48:  # as many bits as a stamp has for it
        raise PeerError(f"a peer's clock says {wall_ms} ms: at most {(1 << 48) - 1} is possible")
