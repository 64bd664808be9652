"""The fields of a large message are counted before it is parsed."""

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.codec.parsing import TooManyFieldsError, parse
from dynakv.v1 import kvstore_pb2 as pb

PADDING = pb.PipelineRequest(keyspace="x" * limits.transport.UNCOUNTED_BYTES_MAX)


@pytest.mark.parametrize(
    ("step", "fields"),
    [
        (pb.Step(get=pb.GetStep(keys=[b"\x0a\0" * 100] * 10)), 10),
        (pb.Step(execute=pb.ExecuteStep(batches=[pb.Batch()] * 10)), 10),
        (pb.Step(expire=pb.ExpireStep(ttls_ms=[1] * 10)), 11),
    ],
)
def test_the_limit_includes_nested_and_packed_fields(step: pb.Step, fields: int) -> None:
    request = pb.PipelineRequest(steps=[step], w=300, cluster_id=1, keyspace=PADDING.keyspace)
    raw, fields = request.SerializeToString(), fields + 5
    assert parse(raw, pb.PipelineRequest, fields) == request
    with pytest.raises(TooManyFieldsError):
        parse(raw, pb.PipelineRequest, fields - 1)


def test_the_largest_valid_pipeline_is_within_the_limit() -> None:
    put = pb.PutStep(keys=[b"k"], values=[bytes(1000)], previous=True, times=[1], writers=[1])
    put.ttls_ms.append(limits.api.TTL_MS_MAX)
    put.expires_at_ms.append(limits.api.EXPIRY_MS_MAX)
    request = pb.PipelineRequest(steps=[pb.Step(put=put)] * limits.api.REQUEST_KEYS_MAX)
    raw = request.SerializeToString()
    assert parse(raw, pb.PipelineRequest, limits.api.REQUEST_FIELDS_MAX) == request


@given(st.binary(max_size=40))
def test_any_bytes_are_parsed_or_rejected(raw: bytes) -> None:
    raw = PADDING.SerializeToString() + raw
    try:
        request = parse(raw, pb.PipelineRequest, 8)
    except DecodeError:
        return
    assert request == pb.PipelineRequest.FromString(raw)
