"""The options that the `dynakv-cli` commands share, and the client that they configure."""

import contextlib
import os
import re
import sys
from collections.abc import Iterator
from datetime import timedelta
from enum import Enum
from itertools import islice
from typing import Annotated, Any, TypedDict

import typer
from typer.core import TyperCommand

import dynakv
from dynakv import limits
from dynakv.cli.common import formats, terminal
from dynakv.client import settings
from dynakv.core.topology.layout import DEFAULT_KEYSPACE, ConsistencyLevel
from dynakv.errors import UsageError

_NEGATIVE = re.compile(r"-\.?[0-9]")
# The endpoint order that earlier commands ended with. The prompt runs many commands, and each would
# otherwise wait for the same unreachable host.
_endpoint_orders: dict[frozenset[str], list[str]] = {}

Key = Annotated[str, typer.Argument(metavar="KEY", help="The key, 1 to 4,096 bytes.")]
Value = Annotated[
    str | None,
    typer.Argument(
        metavar="VALUE", help="If omitted, it is read from stdin, which must not be empty."
    ),
]
Endpoints = Annotated[
    str | None,
    typer.Option(
        "--endpoints",
        "-e",
        metavar="HOST:PORT,...",
        help="Nodes to try, in this order. [default: $DYNAKV_ENDPOINTS, else 127.0.0.1:50051]",
    ),
]
Keyspace = Annotated[str, typer.Option("--keyspace", "-k", metavar="NAME", help="Keyspace to use.")]
Level = Annotated[
    ConsistencyLevel | None,
    typer.Option("--level", help="Consistency level. [default: the keyspace's]"),
]
Replicas = typer.Option(metavar="N", help="Number of replicas to wait for, instead of --level.")
Timeout = Annotated[
    str | None,
    typer.Option(
        "--timeout",
        metavar="TIME",
        help="Timeout per node, such as 500ms. [default: $DYNAKV_TIMEOUT, else 2s]",
    ),
]
PageTimeout = Annotated[
    str | None,
    typer.Option(
        "--timeout", metavar="TIME", help="Timeout per page. [default: $DYNAKV_TIMEOUT, else 10s]"
    ),
]
Prefix = Annotated[str, typer.Argument(metavar="[PREFIX]", help="Only keys with this prefix.")]
PrefixOption = Annotated[
    str, typer.Option("--prefix", metavar="PREFIX", help="Only keys with this prefix.")
]
Start = Annotated[str, typer.Option("--start", metavar="KEY", help="Start at this key.")]
End = Annotated[str, typer.Option("--end", metavar="KEY", help="Stop before this key.")]
Ttl = Annotated[
    str | None,
    typer.Option("--ttl", metavar="TIME", help="Expire the key after this time: 30s, 12h, 7d."),
]
KeepTtl = Annotated[bool, typer.Option("--keep-ttl", help="Keep the key's current expiry.")]
Raw = Annotated[bool, typer.Option("--raw", help="Print the value without a trailing newline.")]


class OutputFormat(Enum):
    """The format in which keys and values are printed."""

    TABLE = "table"
    JSON = "json"
    RAW = "raw"


class BatchFormat(Enum):
    """The format of a batch file."""

    JSON = "json"
    CSV = "csv"


class KeyRange(TypedDict):
    """The arguments that select the keys of `Client.list` and `Client.count`."""

    prefix: bytes | None
    start: bytes | None
    end: bytes | None


class NegativeNumberCommand(TyperCommand):
    """A command that treats `-5` as an argument, because no option starts with a digit."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """If there is a negative number, move the positional arguments after a `--`."""
        if not any(map(_NEGATIVE.match, args)):
            return super().parse_args(ctx, args)
        options_with_values = {
            name for p in self.params if not getattr(p, "is_flag", True) for name in p.opts
        }
        options: list[str] = []
        words: list[str] = []
        rest = iter(args)
        for word in rest:
            if word == "--":
                words += rest
            elif word[:1] != "-" or word == "-" or _NEGATIVE.match(word):
                words.append(word)
            else:
                options += [word, *islice(rest, word in options_with_values)]
        return super().parse_args(ctx, [*options, "--", *words])


@contextlib.contextmanager
def open_client(
    endpoints: str | None,
    keyspace: str,
    timeout: str | None = None,
    level: ConsistencyLevel | None = None,
    default_timeout_ms: int = limits.defaults.REQUEST_TIMEOUT_MS,
) -> Iterator["dynakv.Client"]:
    """Yield a client for one command, configured from the command's options.

    The client tries each endpoint once, in order, so that a command fails quickly if the cluster is
    down. Errors from the block are raised again with a message that suits the command line.
    """
    attempt_ms = formats.request_timeout_ms(default_timeout_ms, timeout)
    addresses = ordered_endpoints(endpoints)
    with dynakv.Client(
        addresses,
        keyspace=keyspace or DEFAULT_KEYSPACE,
        level=level,
        timeout=timedelta(milliseconds=limits.api.DEADLINE_MS_MAX),
        attempt_timeout=timedelta(milliseconds=attempt_ms),
        fail_fast=True,
    ) as client:
        try:
            with terminal.concise_errors(addresses):
                yield client
        finally:
            _endpoint_orders[frozenset(addresses)] = list(client.endpoints)


def ordered_endpoints(endpoints: str | None) -> list[str]:
    """Parse `--endpoints`, and move the endpoints that failed in earlier commands to the end."""
    addresses = settings.endpoints(endpoints)
    return _endpoint_orders.get(frozenset(addresses), addresses)


def check_replicas(flag: str, replicas: int | None, level: ConsistencyLevel | None) -> None:
    """Raise UsageError if `--r` or `--w` is out of range or is combined with `--level`."""
    if replicas is None:
        return
    if not 1 <= replicas <= limits.topology.REPLICAS_MAX:
        raise UsageError(
            f"{flag} = {replicas}: must be between 1 and {limits.topology.REPLICAS_MAX}"
        )
    if level is not None:
        raise UsageError(f"{flag} and --level exclude each other")


def parse_range(prefix: str, start: str = "", end: str = "", prefix_option: str = "") -> KeyRange:
    """Parse PREFIX, `--start`, `--end` and `--prefix`. Raise UsageError if they conflict."""
    if prefix and prefix_option:
        raise UsageError("PREFIX and --prefix mean the same; give only one of them")
    prefix = prefix or prefix_option
    if prefix and (start or end):
        raise UsageError("PREFIX excludes --start and --end")
    common, first, last = (os.fsencode(key) or None for key in (prefix, start, end))
    return KeyRange(prefix=common, start=first, end=last)


def parse_ttl(ttl: str | None, *, keep_ttl: bool) -> timedelta | None:
    """Parse `--ttl`. Raise UsageError if it is invalid or is combined with `--keep-ttl`."""
    if ttl is None:
        return None
    ttl_ms = formats.parse_ttl_ms(ttl)
    if keep_ttl:
        raise UsageError("--ttl and --keep-ttl exclude each other")
    return timedelta(milliseconds=ttl_ms)


def find_keyspace(client: "dynakv.Client", name: str) -> "dynakv.RingKeyspace":
    """Return a keyspace from the cluster's layout, or raise UsageError if it does not exist."""
    keyspaces = {keyspace.name: keyspace for keyspace in client.ring().keyspaces}
    if name not in keyspaces:
        raise UsageError(f"keyspace {name!r} does not exist; there are: {', '.join(keyspaces)}")
    return keyspaces[name]


def read_value(text: str | None) -> bytes:
    """Return VALUE as bytes, reading stdin if it was omitted. Raise UsageError if invalid."""
    limit = limits.api.VALUE_BYTES_HARD_MAX
    if text is not None:
        value = os.fsencode(text)
    elif sys.stdin is None or sys.stdin.isatty():
        raise UsageError("VALUE is missing; give it as an argument or pipe it in")
    else:
        value = sys.stdin.buffer.read(limit + 1)
        if not value:  # A cron job that omits VALUE by mistake must not erase the value.
            raise UsageError('VALUE is missing and stdin is empty; an empty value is given as ""')
    if len(value) > limit:
        raise UsageError(f"VALUE has more than {limit} bytes, the most that any node accepts")
    return value
