"""Parsing of HTTP/1.1 requests (RFC 9112), one at a time and within the size limits.

llhttp parses all the bytes that it is given, so a single read could produce thousands of pipelined
requests. The reader therefore gives it only the bytes up to the end of the current request.
"""

from http import HTTPStatus
from typing import Final
from urllib.parse import unquote

import httptools

from dynakv import limits
from dynakv.errors import ErrorKind, Failure

Headers = list[tuple[bytes, bytes]]

_HEAD_END: Final = b"\r\n\r\n"
_HEAD_BYTES_MAX: Final = limits.http.HEAD_BYTES_MAX


class RejectedRequestError(Exception):
    """The listener answers a request with an error, and does not pass it to the application."""

    def __init__(
        self, status: HTTPStatus, reason: str, kind: ErrorKind = ErrorKind.INVALID
    ) -> None:
        """Describe the response."""
        super().__init__(reason)
        self.status = status
        self.failure = Failure(kind, reason)


class _PipelinedRequestError(Exception):
    """Stops the parser at a request that follows a chunked body in the same bytes."""


class HttpRequest:
    """One request. All attributes except `body` are final once `has_head` is true."""

    __slots__ = (
        "body",
        "body_bytes",
        "fields",
        "has_head",
        "head_bytes",
        "headers",
        "is_complete",
        "keep_alive",
        "method",
        "path",
        "query",
        "raw_path",
        "remaining_bytes",
        "target",
        "version",
    )

    def __init__(self) -> None:
        """Create a request of which nothing has been received."""
        self.method = self.version = self.path = ""
        self.target = self.raw_path = self.query = b""
        self.headers: Headers = []  # The names are in lower case.
        self.fields: dict[bytes, bytes] = {}  # The last value of each header.
        self.body = bytearray()
        self.has_head = self.is_complete = self.keep_alive = False
        self.head_bytes = self.body_bytes = 0  # Received so far, including the chunk framing.
        self.remaining_bytes = 0  # The missing part of a body with a Content-Length.


class RequestReader:
    """The parser of one connection. `request` is the request that is being received."""

    def __init__(self) -> None:
        """Start before the first request."""
        self.request = HttpRequest()
        self._parser = httptools.HttpRequestParser(self)
        self._tail = b""  # The last bytes of an incomplete head, in which its end may begin.

    def take(self) -> HttpRequest:
        """Return the complete request, and start the next one."""
        request, self.request = self.request, HttpRequest()
        return request

    def feed(self, data: bytes) -> int:
        """Parse the first bytes of `data`, and return their number.

        Parsing stops at the end of the head and at the end of the request, or earlier.

        Raises:
            RejectedRequestError: The request is malformed or too large. The reader is unusable.
        """
        feed = self._feed_body if self.request.has_head else self._feed_head
        return feed(self.request, data)

    def _feed_body(self, request: HttpRequest, data: bytes) -> int:
        size = min(len(data), request.remaining_bytes or limits.http.CHUNKED_STEP_BYTES)
        request.body_bytes += size
        request.remaining_bytes = max(0, request.remaining_bytes - size)
        _check_body_size(request.body_bytes)
        self._parse(data[:size])
        return size

    def _feed_head(self, request: HttpRequest, data: bytes) -> int:
        head = self._tail + data
        # The parser skips empty lines before a request, so they do not end a head.
        start = 0 if request.target else len(head) - len(head.lstrip(b"\r\n"))
        end = head.find(_HEAD_END, start)
        size = len(data) if end < 0 else end + len(_HEAD_END) - len(self._tail)
        self._tail = head[1 - len(_HEAD_END) :] if end < 0 else b""
        room = _HEAD_BYTES_MAX - request.head_bytes
        request.head_bytes += size
        self._parse(data[: min(size, room)])
        if size > room:
            raise _head_too_large(request)
        if request.has_head:
            _interpret_head(request)
        return size

    def _parse(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade:
            # A server may ignore Upgrade, but llhttp has skipped the body. Parse the head of an
            # ordinary request with the same framing, so that it expects the body again.
            request, self.request = self.request, HttpRequest()
            framing = [
                b"%b: %b\r\n" % header
                for header in request.headers
                if header[0] in (b"content-length", b"transfer-encoding")
            ]
            self._parser = httptools.HttpRequestParser(self)
            try:
                self._parse(b"POST / HTTP/1.1\r\n%b\r\n" % b"".join(framing))
            finally:
                request.is_complete, self.request = self.request.is_complete, request
        except httptools.HttpParserError as error:
            if self.request.is_complete:
                # The end of a chunked body is not known in advance, so the parser has read past
                # it. The client repeats unanswered requests on a new connection (RFC 9112, 9.3.2).
                self.request.keep_alive = False
            elif isinstance(error.__context__, RejectedRequestError):
                raise error.__context__ from None
            else:
                raise _malformed(str(error)) from None

    # The parser calls the following methods.

    def on_message_begin(self) -> None:
        """Stop the parser if the previous request has not been taken."""
        if self.request.is_complete:
            raise _PipelinedRequestError

    def on_url(self, part: bytes) -> None:
        """Add a part of the request target."""
        self.request.target += part

    def on_header(self, name: bytes, value: bytes) -> None:
        """Add a header. Trailers are ignored."""
        request = self.request
        if request.has_head:
            return
        if len(request.headers) == limits.http.HEADERS_MAX:
            raise RejectedRequestError(
                HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE,
                f"the request has more than the limit of {limits.http.HEADERS_MAX} headers",
            )
        request.headers.append((name.lower(), value.rstrip(b" \t")))

    def on_headers_complete(self) -> None:
        """Copy what the parser knows about the request."""
        request, parser = self.request, self._parser
        request.has_head = True
        request.method = parser.get_method().decode()
        request.version = parser.get_http_version()
        request.keep_alive = parser.should_keep_alive()

    def on_body(self, part: bytes) -> None:
        """Add a part of the body."""
        self.request.body += part

    def on_message_complete(self) -> None:
        """Mark the request as complete."""
        self.request.is_complete = True


def _interpret_head(request: HttpRequest) -> None:
    """Validate a complete head, and set the attributes that follow from it."""
    fields = request.fields = dict(request.headers)
    if request.version not in ("1.1", "1.0"):
        raise _malformed(f"the HTTP version is {request.version}, but it must be 1.1 or 1.0")
    if b"host" not in fields and request.version == "1.1":
        raise _malformed("the Host header is missing")
    if len(fields) < len(request.headers):
        names = [name for name, _ in request.headers]
        for name in (b"host", b"origin", b"sec-fetch-site", b"authorization", b"transfer-encoding"):
            if names.count(name) > 1:
                raise _malformed(f"the header {name.decode()} occurs more than once")
    _split_target(request)
    if (coding := fields.get(b"transfer-encoding")) is not None:
        if coding.lower() != b"chunked" or request.version == "1.0":
            raise _malformed(
                f"Transfer-Encoding is {quote_header(coding)}, but only 'chunked' in HTTP/1.1 is"
                " supported"
            )
    elif not request.is_complete:
        request.remaining_bytes = int(fields[b"content-length"].lstrip(b"0"))
        _check_body_size(request.remaining_bytes)


def _split_target(request: HttpRequest) -> None:
    if b"#" in request.target:  # The parser would drop the rest, and so shorten a key or a value.
        raise _malformed("the URL contains '#'. Write it as %23")
    try:
        url = httptools.parse_url(request.target)
        request.raw_path, request.query = url.path or b"/", url.query or b""
        request.path = unquote(request.raw_path.decode("ascii"))
    except (httptools.HttpParserError, UnicodeError):
        raise _malformed("the URL is invalid. Percent-encode its special characters") from None


def quote_header(value: bytes) -> str:
    """Return the beginning of a header value in quotes, for an error message."""
    return repr(value[: limits.http.QUOTED_BYTES_MAX].decode("latin-1"))


def _check_body_size(size: int) -> None:
    if size > limits.http.BODY_BYTES_MAX:
        raise RejectedRequestError(
            HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
            f"the body has at least {size} bytes, but the limit is {limits.http.BODY_BYTES_MAX}",
        )


def _head_too_large(request: HttpRequest) -> RejectedRequestError:
    is_url = len(request.target) > _HEAD_BYTES_MAX // 2
    return RejectedRequestError(
        HTTPStatus.REQUEST_URI_TOO_LONG if is_url else HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE,
        f"the URL and the headers have at least {request.head_bytes} bytes, but the limit is"
        f" {_HEAD_BYTES_MAX}",
    )


def _malformed(reason: str) -> RejectedRequestError:
    return RejectedRequestError(HTTPStatus.BAD_REQUEST, f"the request is not valid HTTP: {reason}")
