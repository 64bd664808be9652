"""Claims about `dynakv.rpc.beat_codec`: heartbeats say on the wire all that they say."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynakv.core.store.disk_space import Fullness
from dynakv.errors import PeerError
from dynakv.node.messages import Beat, Beaten
from dynakv.rpc import beat_codec
from dynakv.v1 import node_internal_pb2 as pb

uint64s = st.integers(0, (1 << 64) - 1)
clocks = st.integers(0, (1 << 48) - 1)
texts = st.text(max_size=9)
fullnesses = st.sampled_from(Fullness)


@given(
    st.builds(
        *(Beat, uint64s, uint64s, clocks, texts, uint64s, uint64s, uint64s),
        alike=st.dictionaries(texts, uint64s, max_size=3),
    )
)
def test_a_beat_survives(beat: Beat) -> None:
    wire = pb.Beat()
    beat_codec.fill_beat(wire, beat)
    assert beat_codec.beat_of(pb.Beat.FromString(wire.SerializeToString())) == beat


@given(st.builds(Beaten, uint64s, uint64s, clocks, texts, *[uint64s] * 6, fullnesses))
def test_its_answer_survives(beaten: Beaten) -> None:
    wire = pb.Beaten()
    beat_codec.fill_beaten(wire, beaten)
    assert beat_codec.beaten_of(pb.Beaten.FromString(wire.SerializeToString())) == beaten


def test_a_clock_beyond_the_bits_of_a_stamp_is_refused() -> None:
    with pytest.raises(PeerError, match=r"281474976710656 ms: at most 281474976710655"):
        beat_codec.beat_of(pb.Beat(wall_ms=1 << 48))
    with pytest.raises(PeerError, match="clock"):
        beat_codec.beaten_of(pb.Beaten(wall_ms=(1 << 64) - 1))
