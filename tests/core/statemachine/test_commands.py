"""Tests of encoding and decoding the commands in a Raft log entry."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import DecodeError

from dynakv.core.statemachine.commands import (
    KEEP_EXPIRY,
    Append,
    Delete,
    Expire,
    ExpireCondition,
    IfAbsent,
    IfPresent,
    IfStamp,
    IfUnchanged,
    IfValue,
    Increment,
    Overwrite,
    Put,
    RaftCommand,
    Read,
    decode,
    encode,
)

blobs = st.binary(max_size=9)
int64s = st.integers(-(1 << 63), (1 << 63) - 1)
times_ms = st.integers(0, (1 << 62) - 1)
uint64s = st.integers(0, (1 << 64) - 1)
stamps = st.builds(IfStamp, uint64s, uint64s) | st.builds(IfUnchanged, *[uint64s] * 4)
conditions = st.sampled_from([None, IfAbsent(), IfPresent()]) | st.builds(IfValue, blobs) | stamps
operations = st.one_of(
    st.builds(Put, blobs, blobs, times_ms, times_ms | st.just(KEEP_EXPIRY), conditions),
    st.builds(Delete, blobs, conditions),
    st.builds(Append, blobs, blobs, times_ms),
    st.builds(Overwrite, blobs, int64s, blobs, times_ms),
    st.builds(Increment, blobs, int64s, times_ms),
    st.builds(Expire, blobs, times_ms, times_ms, st.sampled_from(ExpireCondition)),
    st.builds(Read, blobs, conditions),
)
commands = st.builds(
    RaftCommand,
    time=st.integers(0, (1 << 63) - 1),
    writer=st.integers(0, (1 << 64) - 1),
    operations=st.lists(operations, max_size=4).map(tuple),
    client=st.integers(0, (1 << 64) - 1),
)


@given(commands)
def test_command_encoding_round_trips(command: RaftCommand) -> None:
    assert decode(encode(command)) == command


@pytest.mark.parametrize("raw", [b"", b"\x00", b"\x93\x01\x02\x91\x92\x63\xa1k"])
def test_malformed_bytes_are_rejected(raw: bytes) -> None:
    with pytest.raises(DecodeError):
        decode(raw)


@pytest.mark.parametrize(
    "command",
    [
        RaftCommand(-1, 0, ()),
        RaftCommand(1 << 63, 0, ()),
        RaftCommand(0, -1, ()),
        RaftCommand(0, 0, (), client=-1),
        RaftCommand(0, 0, (Put(b"k", b"v", ttl_ms=1 << 62),)),
        RaftCommand(0, 0, (Put(b"k", b"v", expires_ms=-2),)),
        RaftCommand(0, 0, (Expire(b"k", expires_ms=-1),)),
    ],
)
def test_out_of_range_numbers_are_rejected(command: RaftCommand) -> None:
    with pytest.raises(DecodeError):
        decode(encode(command))
