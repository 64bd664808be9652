"""The commands of `dynakv-cli`, which read, write and list keys.

Each command parses its arguments, calls `dynakv.Client` and prints the result. The client, and with
it gRPC, is imported only when a command runs, so that `--help` starts quickly.
"""

import math
import os
from datetime import timedelta
from typing import Annotated, ClassVar, Final, NoReturn

import typer

from dynakv import limits
from dynakv.cli.common import formats, terminal
from dynakv.cli.common.formats import Output, OutputOption
from dynakv.cli.common.program import ProgramGroup
from dynakv.cli.common.terminal import EXIT_CODES, EXIT_NOT_FOUND
from dynakv.cli.kv import listing, output
from dynakv.cli.kv.options import (
    BatchFormat,
    End,
    Endpoints,
    KeepTtl,
    Key,
    Keyspace,
    Level,
    NegativeNumberCommand,
    OutputFormat,
    PageTimeout,
    Prefix,
    PrefixOption,
    Raw,
    Replicas,
    Start,
    Timeout,
    Ttl,
    Value,
    check_replicas,
    open_client,
    parse_range,
    parse_ttl,
    read_value,
)
from dynakv.client import settings
from dynakv.client.results import ANY_VALUE, AnyValue, CasResult, Stamp
from dynakv.errors import UnknownOutcomeError, UsageError
from dynakv.reports.text import format_duration, format_stamp, parse_stamp

HELP: Final = """Read and write the keys of a DynaKV cluster. Without a command, start a prompt.

Exit codes: 0 success; 1 no such key, or the command failed; 2 unavailable, nothing was done;
3 unknown outcome, the write may have happened; 64 invalid usage; 77 not logged in, or not allowed.

Put -- before a key or value that starts with a dash, unless it is a negative number.
"""


class KvGroup(ProgramGroup):
    """The commands of `dynakv-cli`, with the names that redis-cli and etcdctl use as aliases."""

    default_command = "shell"
    aliases: ClassVar[dict[str, str]] = {"set": "put", "del": "delete"}


app: Final[typer.Typer] = terminal.create_app("dynakv-cli", HELP, group=KvGroup)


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
    output_format: OutputOption = Output.TABLE,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Write a key (alias: set).

    Prints OK with the write's stamp (its version).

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
            _print_cas_result(key, result, "a value", output_format)
        else:
            _print_ok(
                client.put(raw_key, content, ttl=lifetime, keep_ttl=keep_ttl, w=w).stamp,
                output_format,
            )


@app.command(cls=NegativeNumberCommand)
def get(
    key: Key,
    *,
    prefix: Annotated[
        bool, typer.Option("--prefix", help="Print all keys that start with KEY, as list does.")
    ] = False,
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

    Exits with 1 if the key does not exist. With --prefix, it is not an error if no key matches.
    """
    if raw and output_format not in (None, OutputFormat.RAW):
        raise UsageError("--raw and --output exclude each other")
    output_format = OutputFormat.RAW if raw else output_format
    if prefix:
        if stamp or any(option is not None for option in (max_age, level, r)):
            raise UsageError("--prefix excludes --stamp, --max-age, --level and --r")
        shown = output_format or OutputFormat.TABLE
        list_keys(key, output_format=shown, keyspace=keyspace, timeout=timeout, endpoints=endpoints)
        return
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
    output.write(output.format_entry(entry, output_format))


@app.command(cls=NegativeNumberCommand)
def delete(
    keys: Annotated[list[str], typer.Argument(metavar="KEY...", help="The keys to delete.")],
    *,
    level: Level = None,
    w: Annotated[int | None, Replicas] = None,
    output_format: OutputOption = Output.TABLE,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Delete keys one by one (alias: del).

    Prints OK with a stamp (version) for each key. It is not an error if a key does not exist.
    """
    check_replicas("--w", w, level)
    raw_keys = [formats.parse_key(key) for key in keys]
    with open_client(endpoints, keyspace, timeout, level) as client:
        for key in raw_keys:
            # Print each result at once, so that a later failure does not hide it.
            _print_ok(client.delete(key, w=w).stamp, output_format)


@app.command(cls=NegativeNumberCommand)
def expire(
    key: Key,
    ttl: Annotated[str, typer.Argument(metavar="TIME", help="Time until expiry: 30s, 12h, 7d.")],
    *,
    level: Level = None,
    w: Annotated[int | None, Replicas] = None,
    output_format: OutputOption = Output.TABLE,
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
    output.print_result(output_format, "OK", applied=True)


@app.command(cls=NegativeNumberCommand)
def persist(
    key: Key,
    *,
    level: Level = None,
    w: Annotated[int | None, Replicas] = None,
    output_format: OutputOption = Output.TABLE,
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
    output.print_result(output_format, "OK", applied=True)


@app.command("ttl", cls=NegativeNumberCommand)
def show_ttl(
    key: Key,
    *,
    level: Level = None,
    r: Annotated[int | None, Replicas] = None,
    output_format: OutputOption = Output.TABLE,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Print the time until a key expires, or "never".

    The JSON output has ttl_ms, which is null for "never". Exits with 1 if the key does not exist.
    """
    check_replicas("--r", r, level)
    with open_client(endpoints, keyspace, timeout, level) as client:
        seconds = client.ttl(formats.parse_key(key), r=r)
    if seconds is None:
        _exit_not_found(key, "has no value")
    ttl_ms = None if math.isinf(seconds) else round(seconds * 1000)
    text = "never" if ttl_ms is None else format_duration(ttl_ms)
    output.print_result(output_format, text, ttl_ms=ttl_ms)


@app.command("list", cls=NegativeNumberCommand)
def list_keys(
    prefix: Prefix = "",
    *,
    prefix_option: PrefixOption = "",
    start: Start = "",
    end: End = "",
    limit: Annotated[
        str | None, typer.Option("--limit", metavar="N", help="List at most N keys. [default: all]")
    ] = None,
    keys_only: Annotated[bool, typer.Option("--keys-only", help="Do not print values.")] = False,
    output_format: Annotated[
        OutputFormat,
        typer.Option("--output", "-o", help="Output format. Only the table truncates long values."),
    ] = OutputFormat.TABLE,
    keyspace: Keyspace = "default",
    timeout: PageTimeout = None,
    endpoints: Endpoints = None,
) -> None:
    """List keys and their values in byte order.

    The listing is not a snapshot. The JSON output has one line per key.
    """
    keys = parse_range(prefix, start, end, prefix_option)
    keys_max = None if limit is None else formats.parse_count(limit, "--limit")
    page_keys = min(keys_max or limits.api.LIST_KEYS_MAX, limits.api.LIST_KEYS_MAX)
    formatter = output.ListFormatter(output_format, keys_only=keys_only)
    with open_client(endpoints, keyspace, timeout, None, listing.TIMEOUT_MS) as client:
        entries = client.list(**keys, keys_only=keys_only, page_keys=page_keys)
        for chunk in listing.read_in_chunks(entries, keys_max):
            output.write(formatter.format(chunk))


@app.command(cls=NegativeNumberCommand)
def count(
    prefix: Prefix = "",
    *,
    prefix_option: PrefixOption = "",
    start: Start = "",
    end: End = "",
    output_format: OutputOption = Output.TABLE,
    keyspace: Keyspace = "default",
    timeout: PageTimeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Print the number of keys.

    The nodes count the keys without sending them. The count is not a snapshot.
    """
    keys = parse_range(prefix, start, end, prefix_option)
    with open_client(endpoints, keyspace, timeout, None, listing.TIMEOUT_MS) as client:
        total = client.count(**keys)
    output.print_result(output_format, str(total), count=total)


@app.command(cls=NegativeNumberCommand)
def export(
    file: Annotated[
        str, typer.Argument(metavar="[FILE]", help="The file to create, or - for stdout.")
    ] = "-",
    *,
    prefix: PrefixOption = "",
    start: Start = "",
    end: End = "",
    overwrite: Annotated[
        bool, typer.Option("--overwrite", help="Replace FILE if it exists.")
    ] = False,
    keyspace: Keyspace = "default",
    timeout: PageTimeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Write the keys of a keyspace to a file, for import.

    Each line is a JSON object with a key, its value and its expiry time. Binary data is written as
    base64. The export is not a snapshot. FILE appears only when it is complete, is readable only by
    you, and is not encrypted.
    """
    from dynakv.cli.kv.export import export_keys

    keys = parse_range(prefix, start, end)
    with open_client(endpoints, keyspace, timeout, None, listing.TIMEOUT_MS) as client:
        export_keys(client, keys, file, overwrite=overwrite)


@app.command("import", cls=NegativeNumberCommand)
def import_keys(
    file: Annotated[str, typer.Argument(metavar="FILE", help="An export, or - for stdin.")],
    *,
    level: Level = None,
    w: Annotated[int | None, Replicas] = None,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Write the keys of an export into a keyspace.

    Keys keep their expiry times, even if the keyspace has a default TTL, and keys that have expired
    since the export are skipped. Existing keys are overwritten, so you can repeat an import that
    failed. The exit codes are those of batch.
    """
    from dynakv.cli.kv.batch import run_file

    check_replicas("--w", w, level)
    with open_client(endpoints, keyspace, timeout, level) as client:
        raise typer.Exit(run_file(client, file, BatchFormat.JSON, keyspace, w, is_import=True))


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
    output_format: OutputOption = Output.TABLE,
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
    _print_cas_result(key, result, "another value", output_format)


@app.command(cls=NegativeNumberCommand)
def append(
    key: Key,
    value: Value = None,
    *,
    output_format: OutputOption = Output.TABLE,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Append to a value and print its new length in bytes (Raft only)."""
    raw_key, suffix = formats.parse_key(key), read_value(value)
    with open_client(endpoints, keyspace, timeout) as client:
        length = client.append(raw_key, suffix)
    output.print_result(output_format, str(length), bytes=length)


@app.command(cls=NegativeNumberCommand)
def incr(
    key: Key,
    by: Annotated[int, typer.Argument(metavar="[BY]", help="The amount; may be negative.")] = 1,
    *,
    output_format: OutputOption = Output.TABLE,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Add to an integer value and print the result (Raft only)."""
    if abs(by) >= 1 << 63:
        raise UsageError(f"BY = {by}: must be between -{(1 << 63) - 1} and {(1 << 63) - 1}")
    with open_client(endpoints, keyspace, timeout) as client:
        value = client.increment(formats.parse_key(key), by)
    output.print_result(output_format, str(value), value=value)


@app.command(cls=NegativeNumberCommand)
def getdel(
    key: Key,
    *,
    raw: Raw = False,
    output_format: OutputOption = Output.TABLE,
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
    if output_format is Output.JSON:
        output.write(output.format_value_json(os.fsencode(key), value))
    else:
        output.write(value if raw else value + b"\n")


@app.command(cls=NegativeNumberCommand)
def shell(
    *, keyspace: Keyspace = "default", timeout: Timeout = None, endpoints: Endpoints = None
) -> None:
    """Run commands from an interactive prompt or from stdin.

    Type `help` at the prompt for a list of the commands.
    """
    from dynakv.cli.kv import repl

    raise typer.Exit(repl.run(app, settings.endpoints(endpoints), keyspace, timeout))


def main() -> NoReturn:
    """Run `dynakv-cli` and exit with its exit code."""
    terminal.run("dynakv-cli", app, EXIT_CODES)


def _print_ok(stamp: Stamp, output_format: Output) -> None:
    text = format_stamp(stamp.time, stamp.writer)
    output.print_result(output_format, f"OK {text}", stamp=text)


def _print_cas_result(key: str, result: CasResult, mismatch: str, output_format: Output) -> None:
    """Print OK if the write was applied. Otherwise report that the key has `mismatch`, and exit."""
    if result.stamp is not None:
        _print_ok(result.stamp, output_format)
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
