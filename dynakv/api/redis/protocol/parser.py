"""Parser for Redis requests: RESP arrays of bulk strings, and inline commands typed by hand.

Two parsers share the work. The C library `hiredis` handles the common case, a chunk of complete
requests. However, it was written to parse replies and is not safe for untrusted input: it allocates
as many elements as a header announces and enforces no limits. It also cannot parse inline commands,
and does not report where it stopped. All other input therefore goes to the strict parser in this
module. That parser enforces limits, and is incremental, so input that arrives byte by byte is not
parsed repeatedly. Its error messages are those of Redis (networking.c, processMultibulkBuffer and
processInlineBuffer).

To find out whether a chunk ended at a request boundary, the reader feeds `hiredis` a sentinel
request of random bytes after the chunk. `hiredis` returns the sentinel as a separate request only
if it was between two requests.

There is one difference from Redis, which accepts only bulk strings as arguments. In a chunk that
`hiredis` parses, an argument may also be a simple string (`+`), a RESP3 big number or a verbatim
string. Detecting these would cost more than the parsing itself.
"""

import re
import secrets
from typing import Final

import hiredis

from dynakv import limits

Request = list[bytes]

# Stands for a request that was discarded to save memory. Compare it by identity.
REJECTED: Final[Request] = [b""]

# An array header with six or more digits would make hiredis allocate a lot of memory before any
# element has arrived. A match is usually just part of a value, which the strict parser handles.
_find_large_array: Final = re.compile(rb"\*\d{6}").search
# Headers of maps, sets, pushes and attributes. No client sends them, but hiredis would allocate
# memory for them too.
_find_other_aggregate: Final = re.compile(rb"\r\n[%~>|]\d+\r\n").search
_SENTINEL: Final = secrets.token_bytes(8)
_SENTINEL_REQUEST: Final = b"*1\r\n$8\r\n" + _SENTINEL + b"\r\n"
_SENTINEL_PARSED: Final = [_SENTINEL]

_ARRAY, _BULK = ord("*"), ord("$")
_BULK_HEADERS: Final = {size: b"$%d" % size for size in range(1_024)}  # headers of short arguments
_match_integer = re.compile(rb"-?\d{1,19}\Z").match
_SPACES: Final = b" \n\r\t\v\f\0"
_ESCAPES: Final = {
    ord("n"): b"\n",
    ord("r"): b"\r",
    ord("t"): b"\t",
    ord("b"): b"\b",
    ord("a"): b"\a",
}
_match_hex_byte: Final = re.compile(rb"[0-9a-fA-F]{2}").match

# Words that start a line in the head of an HTTP request. They are rejected because a web page can
# make a browser send an HTTP request to any address it can reach, with Redis commands as the body.
_HTTP: Final = frozenset({b"POST", b"HOST:"})

_SHORT_BYTES: Final = 512  # chunks below this size probably hold a single request


def _parse_single_request(data: bytes) -> Request | None:
    """Parse a chunk that is exactly one request with two or three arguments, or return None.

    This shortcut takes a quarter of the time of the general parsers. It matters because parsing is
    the largest cost of the Redis API for clients that do not pipeline.
    """
    lines = data.split(b"\r\n")
    count = len(lines)
    if count == 6 and lines[0] == b"*2":  # GET key
        _, first, name, second, key, rest = lines
        if (
            first == _BULK_HEADERS.get(len(name))
            and second == _BULK_HEADERS.get(len(key))
            and not rest
        ):
            return [name, key]
    elif count == 8 and lines[0] == b"*3":  # SET key value
        _, first, name, second, key, third, value, rest = lines
        if (
            first == _BULK_HEADERS.get(len(name))
            and second == _BULK_HEADERS.get(len(key))
            and third == _BULK_HEADERS.get(len(value))
            and not rest
        ):
            return [name, key, value]
    return None


def _has_other_aggregate(data: bytes) -> bool:
    """Return True if a chunk may contain a map, set, push or attribute header.

    Most chunks contain none of the four type bytes, so a cheap test precedes the regular
    expression.
    """
    has_type_byte = b">" in data or b"%" in data or b"~" in data or b"|" in data
    return has_type_byte and _find_other_aggregate(data) is not None


class RequestReader:
    """Splits the byte stream of one connection into requests.

    Once `error` is set, the rest of the stream cannot be parsed. The caller must then send the
    error and close the connection.
    """

    __slots__ = (
        "_argument_bytes",
        "_arguments",
        "_buffer",
        "_hiredis",
        "_length",
        "_missing",
        "_needed_bytes",
        "_rejected",
        "error",
        "incomplete_bytes",
    )

    def __init__(self) -> None:
        """Create a reader that expects the start of a request."""
        self._hiredis = hiredis.Reader()
        self._buffer = bytearray()  # unparsed input; starts with a header or with bulk data
        self._arguments: Request = []  # of the incomplete request
        self._argument_bytes = 0  # total size of that request's arguments
        self._missing = 0  # number of arguments that are still to come
        self._length = -1  # of the current bulk string, or -1 if its header comes next
        self._needed_bytes = 0  # parsing cannot continue until the buffer has this size
        self._rejected = False  # the arguments of the incomplete request are being discarded
        self.error: str | None = None
        # The memory that the incomplete request needs, including all of its current argument.
        self.incomplete_bytes = 0

    def reject_incomplete(self) -> None:
        """Discard the incomplete request and its remaining bytes, and return `REJECTED` for it.

        This has no effect on an inline command.
        """
        if self._missing:
            self._rejected, self._arguments, self._needed_bytes = True, [], 0
            self._parse_strictly(b"")

    def limit_incomplete(self, bytes_max: int) -> None:
        """Set `error` if the incomplete request is too large for a client without a login."""
        if self.incomplete_bytes > bytes_max:
            self.error = f"before the reply to AUTH, a request has at most {bytes_max} bytes"
            self._arguments, self.incomplete_bytes = [], 0
            self._buffer.clear()

    def feed(self, data: bytes) -> list[Request]:
        """Add received bytes, and return the requests that are now complete, in order."""
        if self._missing or self._buffer:
            return self._parse_strictly(data)
        if len(data) < _SHORT_BYTES and (request := _parse_single_request(data)) is not None:
            return [request]
        if not data.startswith(b"*") or _find_large_array(data) or _has_other_aggregate(data):
            return self._parse_strictly(data)
        boundary = len(data)
        if not data.endswith(b"\r\n"):
            boundary = data.rfind(b"\r\n*") + 2
        requests = (
            self._parse_with_hiredis(data if boundary == len(data) else data[:boundary])
            if boundary > 2
            else None
        )
        if requests is None:
            return self._parse_strictly(data)
        if boundary < len(data):
            requests += self._parse_strictly(data[boundary:])
        return requests

    def _parse_with_hiredis(self, data: bytes) -> list[Request] | None:
        """Parse a chunk with hiredis. Return None unless it holds only complete, valid requests."""
        reader = self._hiredis
        reader.feed(data)
        reader.feed(_SENTINEL_REQUEST)
        requests: list[Request] = []
        gets = reader.gets
        join = b"".join
        try:
            while (request := gets()) is not False:
                requests.append(request)
            if requests and requests.pop() == _SENTINEL_PARSED:
                join(map(join, requests))  # TypeError unless all are lists of bytes
                if len(data) > limits.redis.PARSER_BUFFER_BYTES_MAX:
                    self._hiredis = hiredis.Reader()  # an idle reader would keep its buffer
                return requests
        except (hiredis.ProtocolError, TypeError):
            pass
        self._hiredis = hiredis.Reader()  # the old reader stopped in the middle of a request
        return None

    # --- the strict parser -------------------------------------------------------------------

    def _parse_strictly(self, data: bytes) -> list[Request]:
        buffer = self._buffer
        buffer += data
        requests: list[Request] = []
        if len(buffer) < self._needed_bytes:
            return requests
        position = 0
        while self.error is None:
            before = position
            if not self._missing:
                position = self._read_request_start(position, requests)
            elif self._length < 0:
                position = self._read_bulk_header(position)
            else:
                position = self._read_bulk(position, requests)
            if position == before:
                break
        del buffer[:position]
        self._needed_bytes = max(self._needed_bytes - position, 0)
        self.incomplete_bytes = len(buffer)
        if self._missing and not self._rejected:
            overhead = (len(self._arguments) + 1) * limits.redis.ARGUMENT_OVERHEAD_BYTES
            self.incomplete_bytes = self._argument_bytes + overhead
        return requests

    def _read_line(self, position: int, bytes_max: int, error_message: str) -> bytes | None:
        """Return the line at `position` without its line feed, or None if it is incomplete.

        If the line is too long, set `error` to `error_message`.
        """
        end = self._buffer.find(b"\n", position, position + bytes_max)
        if end >= 0:
            return bytes(self._buffer[position:end])
        if len(self._buffer) - position >= bytes_max:
            self.error = error_message
        return None

    def _read_request_start(self, position: int, requests: list[Request]) -> int:
        """Parse an array header or a complete inline command, and return the new position."""
        if position >= len(self._buffer):
            self._needed_bytes = 0
            return position
        if self._buffer[position] != _ARRAY:
            return self._read_inline(position, requests)
        line = self._read_line(
            position, limits.redis.HEADER_BYTES_MAX, "too big mbulk count string"
        )
        if line is None:
            return position
        count = _parse_length(line[1:])
        if count is None or count > limits.redis.ARGUMENTS_MAX:
            self.error = "invalid multibulk length"
            return position
        self._arguments = []
        self._argument_bytes = 0
        self._missing = max(count, 0)
        self._length = -1
        return position + len(line) + 1

    def _read_inline(self, position: int, requests: list[Request]) -> int:
        line = self._read_line(position, limits.redis.INLINE_BYTES_MAX, "too big inline request")
        if line is None:
            return position
        arguments = split_inline(line.removesuffix(b"\r"))
        if arguments is None:
            self.error = "unbalanced quotes in request"
            return position
        if arguments and arguments[0].upper() in _HTTP:
            self.error = "got an HTTP request on the Redis port"
            return position
        if arguments:
            requests.append(arguments)
        return position + len(line) + 1

    def _read_bulk_header(self, position: int) -> int:
        """Parse the header of a bulk string, and return the new position."""
        buffer = self._buffer
        if position >= len(buffer):
            return position
        if buffer[position] != _BULK:
            self.error = f"expected '$', got '{_format_byte(buffer[position])}'"
            return position
        line = self._read_line(position, limits.redis.HEADER_BYTES_MAX, "too big bulk count string")
        if line is None:
            return position
        length = _parse_length(line[1:])
        if length is None or not 0 <= length <= limits.redis.BULK_BYTES_MAX:
            limit = limits.redis.BULK_BYTES_MAX
            self.error = f"invalid bulk length: an argument has at most {limit} bytes"
            return position
        self._argument_bytes += length
        if self._argument_bytes > limits.redis.REQUEST_BYTES_MAX:
            self.error = f"request is larger than {limits.redis.REQUEST_BYTES_MAX} bytes"
            return position
        self._length = length
        return position + len(line) + 1

    def _read_bulk(self, position: int, requests: list[Request]) -> int:
        end = position + self._length
        if len(self._buffer) < end + 2:
            if self._rejected:
                skipped = min(self._length, len(self._buffer) - position)
                self._length -= skipped
                return position + skipped
            self._needed_bytes = end + 2
            return position
        if not self._rejected:
            self._arguments.append(bytes(self._buffer[position:end]))
        self._length = -1
        self._missing -= 1
        if not self._missing:
            requests.append(REJECTED if self._rejected else self._arguments)
            self._arguments, self._rejected = [], False
        return end + 2


def split_inline(line: bytes) -> Request | None:
    """Split an inline command into arguments. Return None if its quotes are unbalanced.

    The rules are those of sdssplitargs in Redis. Double quotes allow backslash escapes, and single
    quotes allow only an escaped single quote. A closing quote must be followed by a space or by the
    end of the line.
    """
    arguments: Request = []
    position, end = 0, len(line)
    while True:
        while position < end and line[position] in _SPACES:
            position += 1
        if position >= end:
            return arguments
        parsed = _parse_inline_argument(line, position)
        if parsed is None:
            return None
        argument, position = parsed
        arguments.append(argument)


def _parse_inline_argument(line: bytes, position: int) -> tuple[bytes, int] | None:
    argument = bytearray()
    end = len(line)
    while position < end and line[position] not in _SPACES:
        quote = line[position]
        if quote not in b"\"'":
            argument.append(quote)
            position += 1
            continue
        position += 1
        while position < end and line[position] != quote:
            position += _append_quoted(line, position, quote, argument)
        position += 1
        if position > end or (position < end and line[position] not in _SPACES):
            return None
        break
    return bytes(argument), position


def _append_quoted(line: bytes, position: int, quote: int, argument: bytearray) -> int:
    """Append one quoted, possibly escaped character, and return the number of bytes consumed."""
    if line[position] != ord("\\") or position + 1 >= len(line):
        argument.append(line[position])
        return 1
    following = line[position + 1]
    if quote == ord("'"):
        argument.append(following if following == quote else line[position])
        return 2 if following == quote else 1
    if following == ord("x") and _match_hex_byte(line, position + 2):
        argument.append(int(line[position + 2 : position + 4], 16))
        return 4
    argument += _ESCAPES.get(following, bytes((following,)))
    return 2


def _parse_length(line: bytes) -> int | None:
    digits = line.removesuffix(b"\r")
    return int(digits) if _match_integer(digits) else None


def _format_byte(byte: int) -> str:
    return chr(byte) if 0x20 <= byte < 0x7F else f"\\x{byte:02x}"
