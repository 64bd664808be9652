"""The commands of `dynakv-cli`, which read, write and list keys.

Each command parses its arguments, calls `dynakv.Client` and prints the result. The client, and with
it gRPC, is imported only when a command runs, so that `--help` starts quickly.
"""

import os
from datetime import timedelta
from typing import Annotated, Final, NoReturn

import typer

from dynakv import limits
from dynakv.cli.common import formats, terminal
from dynakv.cli.common.credentials import CredentialsGroup
from dynakv.cli.common.terminal import EXIT_CODES, EXIT_NOT_FOUND
from dynakv.cli.kv import listing, output
from dynakv.cli.kv.options import (
    BatchFormat,
    Endpoints,
    KeepTtl,
    Key,
    Keyspace,
    Level,
    NegativeNumberCommand,
    OutputFormat,
    Raw,
    Replicas,
    Timeout,
    Ttl,
    Value,
    check_replicas,
    open_client,
    parse_ttl,
    read_value,
)
from dynakv.client import settings
from dynakv.client.results import ANY_VALUE, AnyValue, CasResult, Stamp
from dynakv.errors import UnknownOutcomeError, UsageError
from dynakv.reports.text import format_stamp, parse_stamp

HELP: Final = """Read and write the keys of a DynaKV cluster. Without a command, start a prompt.

Exit codes: 0 success; 1 no such key, or the command failed; 2 unavailable, nothing was done;
3 unknown outcome, the write may have happened; 64 invalid usage; 77 not logged in, or not allowed.

Put -- before a key or value that starts with a dash, unless it is a negative number.
"""


def _start_prompt() -> None:
    shell()


app: Final[typer.Typer] = terminal.create_app(
    "dynakv-cli", HELP, _start_prompt, group=CredentialsGroup
)


@app.command(cls=NegativeNumberCommand)
def put(
    key: Key,
    value: Value = None,
    *,
    ttl: Ttl = None,
    keep_ttl: KeepTtl = False,
    if_absent: Annotated[
        bool, typer.Option("--if-absent", help="Write only if the key does not exist (Raft only).")
    ] = False,
    if_present: Annotated[
        bool, typer.Option("--if-present", help="Write only if the key exists (Raft only).")
    ] = False,
    if_stamp: Annotated[
        str | None,
        typer.Option(
            "--if-stamp",
            metavar="STAMP",
            help="Write only if the key has this version, as shown by get --stamp (Raft only).",
        ),
    ] = None,
    level: Level = None,
    w: Annotated[int | None, Replicas] = None,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Write a key and print OK with the write's stamp (its version).

    Exits with 1 if an --if-* condition does not hold. Conditions need a Raft keyspace.
    """
    lifetime = parse_ttl(ttl, keep_ttl=keep_ttl)
    conditions = if_absent + if_present + (if_stamp is not None)
    if conditions > 1:
        raise UsageError("--if-absent, --if-present and --if-stamp exclude each other")
    if conditions and (level is not None or w is not None):
        raise UsageError(
            "--level and --w cannot be combined with a condition, which needs a Raft keyspace"
        )
    expected: Stamp | AnyValue | None = ANY_VALUE if if_present else None
    if if_stamp is not None:
        expected = Stamp(*parse_stamp(if_stamp, "--if-stamp"))
    check_replicas("--w", w, level)
    raw_key, content = formats.parse_key(key), read_value(value)
    with open_client(endpoints, keyspace, timeout, level) as client:
        if conditions:
            result = client.compare_and_set(
                raw_key, expected, content, ttl=lifetime, keep_ttl=keep_ttl
            )
            _print_cas_result(key, result, "a value")
        else:
            _print_ok(client.put(raw_key, content, ttl=lifetime, keep_ttl=keep_ttl, w=w).stamp)


@app.command(cls=NegativeNumberCommand)
def get(
    key: Key,
    *,
    raw: Raw = False,
    output_format: Annotated[
        OutputFormat | None,
        typer.Option("--output", "-o", help="Output format. [default: the value and a newline]"),
    ] = None,
    stamp: Annotated[
        bool,
        typer.Option(
            "--stamp", help="Also print the value's stamp (version) and expiry, to stderr."
        ),
    ] = False,
    max_age: Annotated[
        str | None,
        typer.Option(
            "--max-age", metavar="TIME", help="Accept a value up to this old (Raft only)."
        ),
    ] = None,
    level: Level = None,
    r: Annotated[int | None, Replicas] = None,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Print the value of a key.

    Exits with 1 if the key does not exist.
    """
    if raw and output_format not in (None, OutputFormat.RAW):
        raise UsageError("--raw and --output exclude each other")
    check_replicas("--r", r, level)
    staleness = None
    if max_age is not None:
        max_age_ms = formats.parse_duration_ms(max_age, "--max-age", limits.api.STALENESS_MS_MAX)
        staleness = timedelta(milliseconds=max_age_ms)
        if level is not None or r is not None:
            raise UsageError(
                "--level and --r are for leaderless keyspaces, and --max-age is for Raft keyspaces"
            )
    with open_client(endpoints, keyspace, timeout, level) as client:
        entry = client.get_entry(formats.parse_key(key), tombstone=True, r=r, max_age=staleness)
    if stamp:
        terminal.print_stderr(output.format_metadata(entry))
    if entry is None or entry.value is None:
        _exit_not_found(key, "has no value")
    output.write(output.format_entry(entry, OutputFormat.RAW if raw else output_format))


@app.command(cls=NegativeNumberCommand)
def delete(
    keys: Annotated[list[str], typer.Argument(metavar="KEY...", help="The keys to delete.")],
    *,
    level: Level = None,
    w: Annotated[int | None, Replicas] = None,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Delete keys one by one, and print OK with a stamp (version) for each.

    It is not an error if a key does not exist.
    """
    check_replicas("--w", w, level)
    raw_keys = [formats.parse_key(key) for key in keys]
    with open_client(endpoints, keyspace, timeout, level) as client:
        for key in raw_keys:
            # Print each result at once, so that a later failure does not hide it.
            _print_ok(client.delete(key, w=w).stamp)


@app.command(cls=NegativeNumberCommand)
def expire(
    key: Key,
    ttl: Annotated[str, typer.Argument(metavar="TIME", help="Time until expiry: 30s, 12h, 7d.")],
    *,
    level: Level = None,
    w: Annotated[int | None, Replicas] = None,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Set the expiry of an existing key.

    Exits with 1 if the key does not exist.
    """
    lifetime = timedelta(milliseconds=formats.parse_ttl_ms(ttl, "TIME"))
    check_replicas("--w", w, level)
    with open_client(endpoints, keyspace, timeout, level) as client:
        if not client.expire(formats.parse_key(key), lifetime, w=w):
            _exit_not_found(key, "has no value")
    print("OK")


@app.command(cls=NegativeNumberCommand)
def persist(
    key: Key,
    *,
    level: Level = None,
    w: Annotated[int | None, Replicas] = None,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Remove the expiry of an existing key.

    Exits with 1 if the key does not exist or, in a Raft keyspace, has no expiry.
    """
    check_replicas("--w", w, level)
    with open_client(endpoints, keyspace, timeout, level) as client:
        if not client.persist(formats.parse_key(key), w=w):
            _exit_not_found(key, "has no value, or no expiry")
    print("OK")


@app.command("list", cls=NegativeNumberCommand)
def list_keys(
    prefix: Annotated[
        str, typer.Argument(metavar="PREFIX", help="List only keys with this prefix.")
    ] = "",
    *,
    start: Annotated[str, typer.Option("--start", metavar="KEY", help="Start at this key.")] = "",
    end: Annotated[str, typer.Option("--end", metavar="KEY", help="Stop before this key.")] = "",
    limit: Annotated[
        str | None, typer.Option("--limit", metavar="N", help="List at most N keys. [default: all]")
    ] = None,
    keys_only: Annotated[bool, typer.Option("--keys-only", help="Do not print values.")] = False,
    count: Annotated[bool, typer.Option("--count", help="Print only the number of keys.")] = False,
    output_format: Annotated[
        OutputFormat,
        typer.Option("--output", "-o", help="Output format. Only the table truncates long values."),
    ] = OutputFormat.TABLE,
    keyspace: Keyspace = "default",
    timeout: Annotated[
        str | None,
        typer.Option("--timeout", metavar="TIME", help="Timeout per page. [default: 10s]"),
    ] = None,
    endpoints: Endpoints = None,
) -> None:
    """List keys and their values in byte order.

    The listing is not a snapshot. The JSON output has one line per key, and `batch` can read it to
    write the same keys again.
    """
    if prefix and (start or end):
        raise UsageError("PREFIX excludes --start and --end")
    keys_max = None if limit is None else formats.parse_count(limit, "--limit")
    formatter = output.ListFormatter(output_format, keys_only=keys_only)
    total = 0
    with open_client(endpoints, keyspace, timeout or f"{listing.TIMEOUT_MS}ms") as client:
        common, first, last = (os.fsencode(key) or None for key in (prefix, start, end))
        if count and keys_max is None:  # With a limit, listing the first keys is less work.
            print(client.count(prefix=common, start=first, end=last))
            return
        entries = client.list(
            prefix=common,
            start=first,
            end=last,
            keys_only=keys_only or count,
            page_keys=min(keys_max or limits.api.LIST_KEYS_MAX, limits.api.LIST_KEYS_MAX),
        )
        for chunk in listing.read_in_chunks(entries, keys_max):
            total += len(chunk)
            if not count:
                output.write(formatter.format(chunk))
    if count:
        print(total)


@app.command(cls=NegativeNumberCommand)
def batch(
    file: Annotated[str, typer.Argument(metavar="FILE", help="The batch file, or - for stdin.")],
    *,
    file_format: Annotated[
        BatchFormat | None,
        typer.Option("--format", help="File format. [default: csv for a .csv file, else json]"),
    ] = None,
    level: Level = None,
    w: Annotated[int | None, Replicas] = None,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Apply the writes in a file of JSON lines or CSV rows.

    The first row of a CSV file names the columns. The fields are op (put, delete, expire or
    persist; default: put), key, value, ttl (such as 30s), ttl_ms, expires_at_ms and keep_ttl. Use
    key_base64 and value_base64 for binary data.

    Lines take effect in order. Progress and failed lines are printed to stderr. The exit code is
    that of the most serious failure: 1 invalid, 2 refused, 3 unknown outcome.
    """
    from dynakv.cli.kv.batch import run_file

    check_replicas("--w", w, level)
    with open_client(endpoints, keyspace, timeout, level) as client:
        raise typer.Exit(run_file(client, file, file_format, keyspace, w))


@app.command(cls=NegativeNumberCommand)
def cas(
    key: Key,
    expected: Annotated[
        str, typer.Argument(metavar="EXPECTED", help="The value that the key must have.")
    ],
    value: Value = None,
    *,
    ttl: Ttl = None,
    keep_ttl: KeepTtl = False,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Write a key if it has the expected value (Raft only).

    Prints OK with the write's stamp (its version), or exits with 1 if the value differs. For other
    conditions, see `put --if-stamp` and `put --if-absent`.
    """
    lifetime = parse_ttl(ttl, keep_ttl=keep_ttl)
    raw_key, content = formats.parse_key(key), read_value(value)
    with open_client(endpoints, keyspace, timeout) as client:
        result = client.compare_and_set(
            raw_key, os.fsencode(expected), content, ttl=lifetime, keep_ttl=keep_ttl
        )
    _print_cas_result(key, result, "another value")


@app.command(cls=NegativeNumberCommand)
def append(
    key: Key,
    value: Value = None,
    *,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Append to a value and print its new length in bytes (Raft only)."""
    raw_key, suffix = formats.parse_key(key), read_value(value)
    with open_client(endpoints, keyspace, timeout) as client:
        print(client.append(raw_key, suffix), flush=True)


@app.command(cls=NegativeNumberCommand)
def incr(
    key: Key,
    by: Annotated[int, typer.Argument(metavar="[BY]", help="The amount; may be negative.")] = 1,
    *,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Add to an integer value and print the result (Raft only)."""
    if abs(by) >= 1 << 63:
        raise UsageError(f"BY = {by}: must be between -{(1 << 63) - 1} and {(1 << 63) - 1}")
    with open_client(endpoints, keyspace, timeout) as client:
        print(client.increment(formats.parse_key(key), by), flush=True)


@app.command(cls=NegativeNumberCommand)
def getdel(
    key: Key,
    *,
    raw: Raw = False,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Delete a key and print the value that it had (Raft only).

    Exits with 1 if the key does not exist.
    """
    with open_client(endpoints, keyspace, timeout) as client:
        try:
            value = client.get_and_delete(formats.parse_key(key))
        except UnknownOutcomeError as error:
            reason = error.node_message or error
            raise UnknownOutcomeError(f"the key may have been deleted: {reason}") from None
    if value is None:
        _exit_not_found(key, "has no value")
    output.write(value if raw else value + b"\n")


@app.command(cls=NegativeNumberCommand)
def shell(*, keyspace: Keyspace = "default", endpoints: Endpoints = None) -> None:
    """Run commands from an interactive prompt or from stdin.

    Type `help` at the prompt for a list of the commands.
    """
    from dynakv.cli.kv import repl

    raise typer.Exit(repl.run(app, settings.endpoints(endpoints), keyspace))


def main() -> NoReturn:
    """Run `dynakv-cli` and exit with its exit code."""
    terminal.run("dynakv-cli", app, EXIT_CODES)


def _print_ok(stamp: Stamp) -> None:
    print("OK", format_stamp(stamp.time, stamp.writer), flush=True)


def _print_cas_result(key: str, result: CasResult, mismatch: str) -> None:
    """Print OK if the write was applied. Otherwise report that the key has `mismatch`, and exit."""
    if result.stamp is not None:
        _print_ok(result.stamp)
        return
    found = result.found
    state = "no value"
    if found is not None:
        state = f"{mismatch}, stamp {format_stamp(found.stamp.time, found.stamp.writer)}"
    _exit_not_found(key, f"was not written: it has {state}")


def _exit_not_found(key: str, problem: str) -> NoReturn:
    printable_key = os.fsencode(key).decode(errors="backslashreplace")
    terminal.print_stderr(f"dynakv-cli: {printable_key!r} {problem}")
    raise typer.Exit(EXIT_NOT_FOUND)
