"""Lists of records convert to columns and back. `test_frame.py` covers them inside frames."""

import pytest

from dynakv.codec.records import (
    decode_present_records,
    decode_records,
    decode_watermarks,
    fill_records,
)
from dynakv.core.record import make_record, make_value_record
from dynakv.errors import PeerError
from dynakv.v1 import node_internal_pb2 as pb


def test_absent_entries_keep_their_positions() -> None:
    rows = [None, make_record(b"a", b"1", 0, 5, 6), None, make_record(b"b", None, 0, 7, 8), None]
    columns = pb.Records()
    fill_records(columns, rows)
    assert decode_records(columns) == rows
    with pytest.raises(PeerError, match="3 absent records"):
        decode_present_records(columns)


def test_redundant_expiry_columns_are_omitted() -> None:
    columns = pb.Records()
    fill_records(columns, [make_record(b"a", b"1", 0, 5, 6)])
    assert (len(columns.expiries_ms), len(columns.expiry_times)) == (0, 0)
    fill_records(columns := pb.Records(), [make_value_record(b"a", b"1", 5, 6)])
    assert len(columns.expiry_times) == 1


def test_watermarks_are_omitted_or_have_one_entry_per_record() -> None:
    assert decode_watermarks([], 2) is None
    assert decode_watermarks([1, 2], 2) == [1, 2]
    with pytest.raises(PeerError, match="1 GC watermarks for 2 records"):
        decode_watermarks([1], 2)
