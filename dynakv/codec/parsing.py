"""Parsing of protobuf messages from the network, in bounded memory.

An empty entry of a repeated field takes 2 bytes on the wire and up to 100 once it is parsed, and
the protobuf library cannot limit the number of entries. The fields of a large message are therefore
counted before the library sees it (Protocol Buffers, "Encoding").
"""

from typing import Final, TypeVar, cast

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import DecodeError, Message

from dynakv import limits

_Message = TypeVar("_Message", bound=Message)

_VARINT, _LENGTH_PREFIXED = 0, 2
_FIXED_BYTES: Final = {1: 8, 5: 4}  # By wire type.
_STRING_TYPES: Final = (FieldDescriptor.TYPE_BYTES, FieldDescriptor.TYPE_STRING)


class TooManyFieldsError(DecodeError):
    """A message has more fields than its receiver allows."""


def parse(raw: bytes, message_type: type[_Message], fields_max: int) -> _Message:
    """Parse a message that has at most `fields_max` fields, including those of its submessages.

    Each entry of a repeated field counts as a field, and so does each byte of a packed one. The
    limit does not apply to a message of up to `limits.transport.UNCOUNTED_BYTES_MAX` bytes.

    Raises:
        TooManyFieldsError: The message has more fields.
        DecodeError: The message is malformed.
    """
    descriptor = cast("Descriptor", message_type.DESCRIPTOR)
    is_large = len(raw) > limits.transport.UNCOUNTED_BYTES_MAX
    if is_large and _count_fields(raw, descriptor, fields_max) > fields_max:
        raise TooManyFieldsError(f"the message has more than {fields_max} fields")
    return message_type.FromString(raw)


def _count_fields(raw: bytes, descriptor: Descriptor, fields_max: int) -> int:
    """Return the number of fields, or a number above `fields_max` as soon as there are more."""
    count = 0
    pending = [(descriptor, 0, len(raw))]
    while pending and count <= fields_max:
        descriptor, position, end = pending.pop()
        fields = descriptor.fields_by_number
        while position < end and count <= fields_max:
            count += 1
            tag, position = _read_varint(raw, position)
            if (wire_type := tag & 7) == _LENGTH_PREFIXED:
                size, start = _read_varint(raw, position)
                position = start + size
                field = fields.get(tag >> 3) if size else None
                if field is None or field.type in _STRING_TYPES:
                    continue
                if field.message_type is None:
                    count += size
                else:
                    pending.append((field.message_type, start, position))
            elif wire_type == _VARINT:
                _, position = _read_varint(raw, position)
            elif wire_type in _FIXED_BYTES:
                position += _FIXED_BYTES[wire_type]
            else:
                raise DecodeError(f"the wire type {wire_type} is not used in proto3")
    return count


def _read_varint(raw: bytes, position: int) -> tuple[int, int]:
    """Return the integer at `position`, and the position after it."""
    number = shift = 0
    for byte in raw[position : position + 10]:
        position += 1
        if byte < 0x80:
            return number | byte << shift, position
        number |= (byte & 0x7F) << shift
        shift += 7
    raise DecodeError("the message ends early or has an integer of more than 64 bits")
