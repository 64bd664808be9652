"""The parts of a script's environment that Python implements: `cjson`, `bit`, `redis.sha1hex`.

`sandbox.lua` wraps these functions. They return only bytes, numbers, booleans and Lua values,
because any other result would give the script a Python object.

They follow Lua CJSON 2.1 with its default settings and Lua BitOp 1.0, which Redis includes.
"""

import json
import math
import operator
from collections.abc import Callable
from functools import reduce
from hashlib import sha1
from typing import Any, Final

from lupa.lua51 import lua_type

from dynakv import limits

# CJSON rejects an array that is longer than this if more than half of its elements are nil.
_SPARSE_ARRAY_LENGTH_MAX: Final = 10


def _sha1hex(data: bytes) -> bytes:
    return sha1(data, usedforsecurity=False).hexdigest().encode()


def _encode_json(value: Any, depth: int = 1) -> bytes:
    if value is None or lua_type(value) == "userdata":  # `cjson.null` is the only userdata.
        return b"null"
    if isinstance(value, bool):
        return b"true" if value else b"false"
    if isinstance(value, int | float):
        if not math.isfinite(value):
            raise ValueError("Cannot serialise number: must not be NaN or Inf")
        return b"%.14g" % value
    if isinstance(value, bytes):
        text = json.dumps(value.decode("latin-1"), ensure_ascii=False)
        return text.replace("/", "\\/").replace("\x7f", "\\u007f").encode("latin-1")
    if lua_type(value) != "table":
        raise ValueError(f"Cannot serialise {lua_type(value)}: type not supported")
    if depth > limits.redis.SCRIPT_NESTING_MAX:
        raise ValueError(f"Cannot serialise, excessive nesting ({depth})")
    return _encode_table(list(value.items()), depth + 1)


def _encode_table(items: list[tuple[Any, Any]], depth: int) -> bytes:
    if items and all(type(key) is int and key > 0 for key, _ in items):
        elements = dict(items)
        length = max(elements)
        if length > max(_SPARSE_ARRAY_LENGTH_MAX, 2 * len(items)):
            raise ValueError("Cannot serialise table: excessively sparse array")
        return b"[%b]" % b",".join(_encode_json(elements.get(i + 1), depth) for i in range(length))
    members = []
    for key, value in items:
        if type(key) not in (bytes, int, float):
            raise ValueError("Cannot serialise table: table key must be a number or string")
        name = key if isinstance(key, bytes) else b"%.14g" % key
        members.append(b"%b:%b" % (_encode_json(name), _encode_json(value, depth)))
    return b"{%b}" % b",".join(members)


def _decode_json(text: bytes, create_table: Callable[[], Any], null: object) -> object:
    def convert(value: object) -> object:
        if isinstance(value, str):
            return value.encode(errors="surrogateescape")
        if not isinstance(value, list | dict):
            return null if value is None else value
        table = create_table()
        for key, item in value.items() if isinstance(value, dict) else enumerate(value, 1):
            table[convert(key)] = convert(item)
        return table

    return convert(json.loads(text.decode(errors="surrogateescape"), parse_int=float, strict=False))


def _to_int32(number: float) -> int:
    return (round(number) + (1 << 31)) % (1 << 32) - (1 << 31)


def _rotate_left(value: int, count: int) -> int:
    value, count = value % (1 << 32), count % 32
    return value << count | value >> (32 - count)


_BIT_OPERATIONS: Final[dict[bytes, Callable[..., int]]] = {
    b"tobit": operator.pos,
    b"bnot": operator.invert,
    b"band": lambda *values: reduce(operator.and_, values),
    b"bor": lambda *values: reduce(operator.or_, values),
    b"bxor": lambda *values: reduce(operator.xor, values),
    b"lshift": lambda value, count: value << count % 32,
    b"rshift": lambda value, count: value % (1 << 32) >> count % 32,
    b"arshift": lambda value, count: value >> count % 32,
    b"rol": _rotate_left,
    b"ror": lambda value, count: _rotate_left(value, -count),
    b"bswap": lambda value: int.from_bytes(value.to_bytes(4, signed=True), "little"),
}


def _apply_bit_operation(name: bytes, *numbers: float) -> int:
    return _to_int32(_BIT_OPERATIONS[name](*map(_to_int32, numbers)))


FUNCTIONS: Final[dict[bytes, Callable[..., object]]] = {
    b"bit": _apply_bit_operation,
    b"sha1hex": _sha1hex,
    b"encode_json": _encode_json,
    b"decode_json": _decode_json,
}
