"""Encoding of the status line and the headers of a response, including the security headers."""

import re
from collections.abc import Iterable
from http import HTTPStatus
from typing import Final

_STATUS_LINES: Final = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode() for status in HTTPStatus
}
_WITHOUT_BODY: Final = (HTTPStatus.NO_CONTENT.value, HTTPStatus.NOT_MODIFIED.value)
_LINE_BREAK: Final = re.compile(rb"[\r\n\0]")

# A browser must not guess that a stored value is HTML, or give it to a page of another origin.
_SECURITY_HEADERS: Final = (
    b"x-content-type-options: nosniff\r\ncross-origin-resource-policy: same-origin\r\n"
)
_DATA_POLICY: Final = b"content-security-policy: default-src 'none'; frame-ancestors 'none'\r\n"
_PAGE_POLICY: Final = (
    b"content-security-policy: default-src 'self'; img-src 'self' data:; base-uri 'none';"
    b" form-action 'self'; frame-ancestors 'none'\r\n"
)


def has_body(status: int) -> bool:
    """Return True if a response with this status has a body, which may be empty."""
    return status not in _WITHOUT_BODY


def encode_head(
    status: int, headers: Iterable[tuple[bytes, bytes]], body_bytes: int, extra_lines: bytes
) -> bytes:
    """Return everything that precedes the body of a response.

    Args:
        status: The status code.
        headers: The application's headers, with names in lower case. They may replace the default
            Content-Security-Policy, Cache-Control and Content-Length.
        body_bytes: The size of the body.
        extra_lines: Further header lines, each with its line break.

    Raises:
        ValueError: A header value contains a line break.
    """
    policy, caching = _DATA_POLICY, b"cache-control: no-store\r\n"
    length = b"content-length: %d\r\n" % body_bytes if has_body(status) else b""
    lines = [_STATUS_LINES[status]]
    for name, value in headers:
        if _LINE_BREAK.search(value):
            raise ValueError(f"the response header {name!r} contains a line break")
        if name == b"content-length":
            length = b""
        elif name == b"content-type":
            if policy and value.startswith(b"text/html"):
                policy = _PAGE_POLICY
        elif name == b"content-security-policy":
            policy = b""
        elif name == b"cache-control":
            caching = b""
        lines += (name, b": ", value, b"\r\n")
    lines += (length, _SECURITY_HEADERS, policy, caching, extra_lines, b"\r\n")
    return b"".join(lines)
