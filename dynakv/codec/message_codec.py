"""`MessageCodec`, which declares the wire format of one peer request and its response.

Each subsystem's module lists its codecs in `CODECS`, and `codec/frame.py` builds its dispatch
tables from them.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

MessageT = TypeVar("MessageT")
ProtoT = TypeVar("ProtoT")


@dataclass(frozen=True, slots=True)
class Converter(Generic[MessageT, ProtoT]):
    """The functions that convert one message type to and from its protobuf form.

    Attributes:
        message_type: The Python class of the message.
        fill: Writes a message into an empty protobuf message.
        decode: Returns the message, or raises `PeerError` if the protobuf message is malformed. For
            a request, it may return None if only a newer version could understand the content.
    """

    message_type: type[MessageT]
    fill: Callable[[ProtoT, MessageT], None]
    decode: Callable[[ProtoT], MessageT | None]


@dataclass(frozen=True, slots=True)
class MessageCodec:
    """The wire format of one kind of peer request and of its response.

    Attributes:
        field: The name of the field in the `kind` of both `PeerRequest` and `PeerResponse`.
        request: The converter of the request.
        response: The converter of the response.
        shape_matches: An optional check, called with a request and a response of the right type. It
            returns False if, for example, the response does not have one entry per requested key.
    """

    field: str
    request: Converter[Any, Any]
    response: Converter[Any, Any]
    shape_matches: Callable[[Any, Any], bool] | None = None
