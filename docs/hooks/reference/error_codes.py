"""The reference of the error codes, from `ErrorKind` and from each API's table of statuses."""

from collections.abc import Iterator

from docs.hooks.reference.text import attribute_comments, inline, require, table
from dynakv.api.grpc import status as grpc_status
from dynakv.api.http import problems
from dynakv.api.redis.protocol import replies
from dynakv.errors import ErrorKind, Failure


def generate() -> Iterator[str]:
    """Yield a table of what each code means, and one of how each API reports it."""
    comments = attribute_comments(ErrorKind)
    meanings = [
        (f"`{kind.name}`", f"`{kind.retry}`", inline(require(comments[kind.name], str(kind))))
        for kind in ErrorKind
    ]
    yield table(("Code", "Retry", "Meaning"), meanings)
    yield "Each API reports these codes in its own form."
    forms = [
        (
            f"`{kind.name}`",
            f"`{grpc_status.CODES[kind].name}`",
            str(problems.STATUSES[kind].value),
            f"`{replies.CODES[kind]}`",
            "[`{0}`][dynakv.{0}]".format(type(Failure(kind, "").to_exception()).__name__),
        )
        for kind in ErrorKind
    ]
    yield table(("Code", "gRPC status", "HTTP status", "Redis error", "Python exception"), forms)
