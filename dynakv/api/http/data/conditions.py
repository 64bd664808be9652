"""Conditional requests (RFC 9110, section 13). The entity tag of a key is its stamp in quotes."""

import re
from contextlib import suppress
from typing import Final

from starlette.requests import Request

from dynakv.api.http.problems import quote
from dynakv.core.statemachine.commands import Condition, IfAbsent, IfPresent, IfStamp
from dynakv.errors import UsageError
from dynakv.reports.text import format_stamp, parse_stamp

_TAG: Final = r'(?:W/)?"[^"]*"'
_TAG_LIST: Final = re.compile(rf"{_TAG}(?:[ \t]*,[ \t]*{_TAG})*")
_NO_MATCH: Final = IfStamp(0, 0)  # No value has this stamp.


def entity_tag(stamp: str) -> str:
    """Return the value of the `ETag` header for a stamp."""
    return f'"{stamp}"'


def entity_tags(request: Request, header: str) -> list[str]:
    """Return the entity tags in a header, or `["*"]`. The list is empty if the header is absent."""
    # This runs for every write, and is cheaper than `request.headers`.
    wanted = header.lower().encode()
    values = [value for name, value in request.scope["headers"] if name == wanted]
    if not values:
        return []
    text = b", ".join(values).decode("latin-1").strip()
    if text == "*":
        return [text]
    if not _TAG_LIST.fullmatch(text):
        raise UsageError(f"{header} is {quote(text)}: it must be * or an ETag in double quotes")
    return re.findall(_TAG, text)


def write_condition(request: Request) -> Condition | None:
    """Return the condition that the headers of a write express, or None if there is none.

    Raises:
        UsageError: A Raft command cannot evaluate the condition. It is never ignored.
    """
    match, none_match = entity_tags(request, "If-Match"), entity_tags(request, "If-None-Match")
    if none_match:
        if match:
            raise UsageError("a write cannot have both If-Match and If-None-Match")
        if none_match != ["*"]:
            raise UsageError(f"If-None-Match is {quote(none_match[0])}: a write accepts only *")
        return IfAbsent()
    if not match:
        return None
    if len(match) > 1:
        raise UsageError(f"If-Match has {len(match)} ETags: a write accepts only 1")
    if match == ["*"]:
        return IfPresent()
    with suppress(UsageError):
        stamp = parse_stamp(match[0].strip('"'), "If-Match")
        if entity_tag(format_stamp(*stamp)) == match[0]:
            return IfStamp(*stamp)
    return _NO_MATCH  # The tag is weak, or this store did not issue it.
