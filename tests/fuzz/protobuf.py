"""A generator that builds any protobuf message from its descriptor.

A message in which every field is random never passes validation. Most fields therefore get a
plausible value, chosen by the field's name from a small pool so that requests interact. A few get a
boundary value of their type. A field with an unknown name is still fuzzed.
"""

import time
from collections import defaultdict
from random import Random
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.message import Message

from dynakv import limits
from dynakv.core.versions import PROTOCOL_VERSION
from tests.fuzz.harness import LEADERLESS, RAFT, chance

_BOUNDS: Final = (
    *(1 << bits for bits in (0, 8, 16, 31, 32, 48, 62, 63, 64)),
    limits.api.REQUEST_KEYS_MAX,
    limits.api.TTL_MS_MAX,
    limits.api.EXPIRY_MS_MAX,
    limits.api.STALENESS_MS_MAX,
    limits.defaults.VALUE_BYTES_MAX,
)
INTEGERS: Final = sorted({s * b + d for b in _BOUNDS for d in (-1, 0, 1) for s in (1, -1)}, key=abs)
_INTEGERS_BY_TYPE: Final = {
    cpp_type: [n for n in INTEGERS if low <= n < high] + [low, high - 1] * 3
    for cpp_type, low, high in (
        (Field.CPPTYPE_INT32, -(1 << 31), 1 << 31),
        (Field.CPPTYPE_ENUM, -(1 << 31), 1 << 31),
        (Field.CPPTYPE_UINT32, 0, 1 << 32),
        (Field.CPPTYPE_INT64, -(1 << 63), 1 << 63),
        (Field.CPPTYPE_UINT64, 0, 1 << 64),
    )
}


class LongBytes(bytes):
    """Bytes that are abbreviated in the report of a failure."""

    def __repr__(self) -> str:
        return f"<{len(self)} bytes: {self[:200]!r}>"


BYTES: Final = [
    *(b"", b"\0", b"\xff", b"\xff" * 9, b"\xed\xa0\x80", b"{}", b"{", b"\r\n", b"%s%d{0}"),
    *(LongBytes(b"\xff" * (limits.api.KEY_BYTES_MAX + extra)) for extra in (0, 1)),
    *(LongBytes(b"9" * (limits.defaults.VALUE_BYTES_MAX + extra)) for extra in (0, 1)),
]
_STRINGS: Final = [
    *("", " ", "\0", "a\0b", "\n", ".", "..", "../a", "/", "(meta)", "é", "\U0010ffff", "%s{0}"),
    *("²", "a:²", ":", ":1", "a:0", "a:65536", "[::1]:1", "[", "a..b:1", "a\0:1", "é:1"),
    *("a" * 64, "a" * 65, "a" * 300 + ":1", "a:" + "9" * 5_000, "é" * 20_000),
]
KEYS: Final = [b"a", b"b", b"{a}1", b"{a}2"]
VALUES: Final = [b"1", b"v", b"", b"-1", b"9223372036854775807", b"-9223372036854775808"]
_NODES: Final = ["n1", "n2", "n3", "n8", "n9"]

# Plausible values, by the name of the field. A repeated field is also looked up without its "s".
_PLAUSIBLE: Final[dict[str, list[Any]]] = {
    "keyspace": [LEADERLESS, RAFT, RAFT, "", RAFT, "temporary"],
    "name": ["temporary", "other", LEADERLESS, RAFT],
    "key": KEYS,
    "prefix": [b"a", b"{"],
    "node_id": _NODES,
    "leave": _NODES,
    "address": ["127.0.0.1:1", "127.0.0.1:2", "a..b:1"],
    "version": [PROTOCOL_VERSION],
    "ttl_ms": [1, 50, 100_000],
    "groups": [1, 2, 4],
    "client": [1, 2],
    "sequence": [1, 2, 3, 100],
    "limit": [1, 2],
}
# Fields without which a request is usually invalid.
_USUALLY_SET: Final = {
    *("keyspace", "name", "key", "keys", "value", "values", "node_id", "address", "version"),
    *("steps", "batch", "batches", "operations", "changes", "member", "header", "requests"),
    *("client", "sequence", "issued_ms", "apply", "time", "timestamp", "writer", "weight"),
}
# The values of these response fields are reused for the request fields on the right.
_REUSED: Final = {
    "next_cursor": "cursor",
    "cluster_id": "cluster_id",
    "epoch": "if_epoch",
    "time": "time",
    "writer": "writer",
}


class MessageBuilder:
    """Builds requests, and reuses cursors, stamps and epochs from the responses to earlier ones."""

    def __init__(self) -> None:
        self._seen: defaultdict[str, list[Any]] = defaultdict(list)

    def learn(self, response: Message) -> None:
        """Keep the latest values of the fields that a later request can refer to."""
        for field, value in response.ListFields():
            if field.name in _REUSED:
                self._seen[_REUSED[field.name]] = [value, *self._seen[_REUSED[field.name]][:2]]
            elif isinstance(value, Message):
                self.learn(value)

    def fill(self, random: Random, message: Any) -> None:
        """Set some fields of an empty message, including one field of most `oneof` groups."""
        descriptor = message.DESCRIPTOR
        chosen = [random.choice(list(o.fields)) for o in descriptor.oneofs if len(o.fields) > 1]
        length = random.randint(1, 3)  # Repeated fields are often parallel lists.
        for field in descriptor.fields:
            usual = field.name in _USUALLY_SET or field in chosen
            in_oneof = field.containing_oneof and len(field.containing_oneof.fields) > 1
            if (in_oneof and field not in chosen) or not chance(random, 96 if usual else 22):
                continue
            if field.is_repeated:
                self._fill_list(random, field, getattr(message, field.name), length)
            elif field.message_type is not None:
                getattr(message, field.name).SetInParent()
                self.fill(random, getattr(message, field.name))
            else:
                setattr(message, field.name, self._scalar(random, field))

    def _fill_list(self, random: Random, field: Any, items: Any, length: int) -> None:
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            key, value = field.message_type.fields
            items[self._scalar(random, key)] = self._scalar(random, value)
            return
        for _ in range(length + chance(random, 3)):
            if field.message_type is None:
                items.append(self._scalar(random, field))
            else:
                self.fill(random, items.add())
        if chance(random, 3):
            count = limits.api.REQUEST_KEYS_MAX + random.randint(0, 1)
            last = items[-1]
            size = last.ByteSize() if isinstance(last, Message) else len(str(last))
            if size < 200:
                items.extend([last] * (count - len(items)))

    def _scalar(self, random: Random, field: Any) -> Any:
        if field.type == Field.TYPE_BOOL:
            return chance(random, 80)
        if field.cpp_type in _INTEGERS_BY_TYPE:
            if chance(random, 25):
                return random.choice(_INTEGERS_BY_TYPE[field.cpp_type])
            if field.enum_type is not None:
                return random.choice(list(field.enum_type.values_by_number))
            return random.choice(self._plausible(field, int) or [1, 2, 3, 0])
        if field.type == Field.TYPE_STRING:
            plausible = self._plausible(field, str) or ["a", "b"]
            return random.choice(_STRINGS if chance(random, 10) else plausible)
        if field.type == Field.TYPE_BYTES:
            value = random.choice(
                BYTES if chance(random, 8) else self._plausible(field, bytes) or VALUES
            )
            return bytes(value)
        return random.choice([0.5, -1.0, float("inf"), float("nan")])

    def _plausible(self, field: Any, kind: type) -> list[Any]:
        name = field.name
        now_ms = time.time_ns() // 1_000_000
        times_ms = [now_ms + offset for offset in (0, 0, 0, 400, -1_000, -59_000, 100_000)]
        values: list[Any] = []
        if name in ("time", "times", "timestamp", "hlc"):
            values = [time_ms << 16 for time_ms in times_ms]
        elif name in ("issued_ms", "expires_at_ms", "wall_ms"):
            values = times_ms
        for known in (name, name.removesuffix("s"), name.replace("s_", "_")):
            values = values + _PLAUSIBLE.get(known, []) + self._seen[known]
        return [value for value in values if isinstance(value, kind)]
