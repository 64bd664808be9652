"""The commands of `dynakv-cli` that write what was there before has a say in, and `put`.

The `dynakv-cli` command: read, write and list keys from a shell, or at a prompt of its own.

Thin on purpose: words become bytes and milliseconds here, everything else is the connection's and
that of the modules which are imported when a command runs, so that `--help` answers at once.
Exit codes: 0 done; 1 no such key, or the command failed; 2 unavailable (no endpoint, or too few
replicas: nothing was done, try again); 3 unknown outcome (the write may have happened); 64 usage.
"""

import os
from enum import Enum
from typing import TYPE_CHECKING, Annotated, Final, NoReturn

import typer

from dynakv import limits
from dynakv.cli.common import terminal
from dynakv.cli.common.terminal import EXIT_CODES, EXIT_NOT_FOUND
from dynakv.cli.kv.options import (
    Command,
    Endpoints,
    Key,
    Keyspace,
    LevelOption,
    Replicas,
    Timeout,
    key_of,
    no_value,
    print_version,
    reach_of,
    run,
    value_of,
)
from dynakv.errors import UsageError

if TYPE_CHECKING:
    from dynakv.cli.common.connection import (
        AdminConnection,
        AtomicConnection,
        Outcome,
        Value,
        Version,
    )
    from dynakv.v1.kvstore_pb2 import Condition


Amount = Annotated[int, typer.Argument(metavar="[BY]", help="What to add; may be negative.")]


def put(
    key: Key,
    value: Annotated[
        str | None,
        typer.Argument(metavar="VALUE", help="Read from stdin where left out; not empty there."),
    ] = None,
    *,
    ttl: Annotated[
        str | None, typer.Option("--ttl", metavar="TIME", help="Expire after this: 30s, 12h, 7d.")
    ] = None,
    keep_ttl: Annotated[
        bool, typer.Option("--keep-ttl", help="Leave the deadline that the key has.")
    ] = False,
    if_absent: Annotated[
        bool, typer.Option("--if-absent", help="Only where it has no value. Raft keyspaces only.")
    ] = False,
    if_present: Annotated[
        bool, typer.Option("--if-present", help="Only where it has a value. Raft keyspaces only.")
    ] = False,
    if_stamp: Annotated[
        str | None,
        typer.Option(
            "--if-stamp", metavar="STAMP", help="Only under this stamp. Raft keyspaces only."
        ),
    ] = None,
    level: LevelOption = None,
    w: Annotated[int | None, Replicas] = None,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Write a key; print OK and the stamp. Exit 1 where its condition does not hold."""
    from dynakv.cli.common import formats

    ttl_ms = 0 if ttl is None else formats.parse_ttl_ms(ttl)
    if ttl_ms and keep_ttl:
        raise UsageError("--ttl and --keep-ttl exclude each other")
    condition = _condition(absent=if_absent, present=if_present, stamp=if_stamp)
    if condition is not None and (level is not None or w is not None):
        raise UsageError("--level and --w are for leaderless keyspaces, which know no conditions")
    bounds = reach_of(keyspace, level, w, "--w", timeout)
    content = value_of(value)
    if condition is not None:

        async def try_to_write(connection: "AtomicConnection") -> "Outcome":
            return await connection.put_if(
                key_of(key), content, condition, bounds, ttl_ms=ttl_ms, keep_ttl=keep_ttl
            )

        _print_outcome(key, run(endpoints, try_to_write))
        return

    async def write(connection: "AtomicConnection") -> "Version":
        return await connection.put(key_of(key), content, bounds, ttl_ms=ttl_ms, keep_ttl=keep_ttl)

    print_version(run(endpoints, write))


def cas(
    key: Key,
    expected: Annotated[str, typer.Argument(metavar="EXPECTED", help="The value it must have.")],
    value: Annotated[
        str | None,
        typer.Argument(metavar="VALUE", help="Read from stdin where left out; not empty there."),
    ] = None,
    *,
    ttl: Annotated[
        str | None, typer.Option("--ttl", metavar="TIME", help="Expire after this: 30s, 12h, 7d.")
    ] = None,
    keep_ttl: Annotated[
        bool, typer.Option("--keep-ttl", help="Leave the deadline that the key has.")
    ] = False,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Write a key of a Raft keyspace where it has a certain value; exit 1 where it has not.

    Prints OK and the stamp. `put --if-stamp` and `put --if-absent` compare otherwise.
    """
    from dynakv.cli.common import formats
    from dynakv.v1.kvstore_pb2 import Condition

    ttl_ms = 0 if ttl is None else formats.parse_ttl_ms(ttl)
    if ttl_ms and keep_ttl:
        raise UsageError("--ttl and --keep-ttl exclude each other")
    bounds = reach_of(keyspace, None, None, "", timeout)
    content = value_of(value)
    condition = Condition(value=os.fsencode(expected))

    async def write(connection: "AtomicConnection") -> "Outcome":
        return await connection.put_if(
            key_of(key), content, condition, bounds, ttl_ms=ttl_ms, keep_ttl=keep_ttl
        )

    _print_outcome(key, run(endpoints, write), "another value")


def append(
    key: Key,
    value: Annotated[
        str | None,
        typer.Argument(metavar="VALUE", help="Read from stdin where left out; not empty there."),
    ] = None,
    *,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Add to the end of a value of a Raft keyspace; print its new length in bytes."""
    bounds = reach_of(keyspace, None, None, "", timeout)
    suffix = value_of(value)

    async def write(connection: "AtomicConnection") -> int:
        return await connection.append(key_of(key), suffix, bounds)

    print(run(endpoints, write), flush=True)


def incr(
    key: Key,
    by: Amount = 1,
    *,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Add to a number of a Raft keyspace, 1 where BY is left out; print what it came to."""
    if abs(by) >= 1 << 63:
        raise UsageError(f"BY = {by}: must be between -{(1 << 63) - 1} and {(1 << 63) - 1}")
    bounds = reach_of(keyspace, None, None, "", timeout)

    async def write(connection: "AtomicConnection") -> int:
        return await connection.increment(key_of(key), by, bounds)

    print(run(endpoints, write), flush=True)


def getdel(
    key: Key,
    *,
    raw: Annotated[
        bool, typer.Option("--raw", help="The value's bytes alone, without a newline.")
    ] = False,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Delete a key of a Raft keyspace and print the value that it had; exit 1 for none."""
    from dynakv.cli.kv import output

    bounds = reach_of(keyspace, None, None, "", timeout)

    async def write(connection: "AtomicConnection") -> "Value":
        return await connection.get_and_delete(key_of(key), bounds)

    found = run(endpoints, write)
    if found.value is None:
        no_value(key)
    output.write(found.value if raw else found.value + b"\n")


def register(app: typer.Typer) -> None:
    """Add the commands to an application."""
    for command in (put, cas, append, incr, getdel):
        app.command()(command)


def _condition(*, absent: bool, present: bool, stamp: str | None) -> "Condition | None":
    from dynakv.cli.common import formats
    from dynakv.v1.kvstore_pb2 import Condition, Stamp

    if absent + present + (stamp is not None) > 1:
        raise UsageError("--if-absent, --if-present and --if-stamp exclude each other")
    if stamp is not None:
        time, writer = formats.parse_stamp(stamp, "--if-stamp")
        return Condition(stamp=Stamp(time=time, writer=writer))
    return Condition(present=present) if absent or present else None


def _print_outcome(key: str, outcome: "Outcome", unmet: str = "a value") -> None:
    """Say that a write was done, else that the key has `unmet`, and end."""
    from dynakv.cli.common import formats

    if outcome.version is not None:
        print_version(outcome.version)
        return
    found = outcome.found
    there = "no value"
    if found.version is not None and found.value is not None:
        there = f"{unmet}, stamp {formats.format_stamp(found.version.time, found.version.writer)}"
    shown = os.fsencode(key).decode(errors="backslashreplace")
    terminal.print_stderr(f"dynakv-cli: {shown!r} was not written: it has {there}")
    raise typer.Exit(EXIT_NOT_FOUND)


HELP: Final = """Read and write keys of a DynaKV cluster; without a command at a prompt.

Exit codes: 0 done; 1 no such key, or failed; 2 unavailable, nothing was done; 3 unknown outcome,
the write may have happened; 64 usage.

A key or value that begins with - stands behind a --, unless it is a number.
"""


class Output(Enum):
    """How keys and values are written to stdout."""

    TABLE = "table"
    JSON = "json"
    RAW = "raw"


class Format(Enum):
    """How a batch is written."""

    JSON = "json"
    CSV = "csv"


def _bare() -> None:
    _prompt(None, "default")


app = terminal.create_app("dynakv-cli", HELP, _bare)
register(app)


@app.command()
def get(
    key: Key,
    *,
    raw: Annotated[
        bool, typer.Option("--raw", help="The value's bytes alone, without a newline.")
    ] = False,
    output: Annotated[
        Output | None,
        typer.Option("--output", "-o", help="json, table, or raw as --raw. [default: a line]"),
    ] = None,
    stamp: Annotated[
        bool, typer.Option("--stamp", help="Also say stamp and deadline, on stderr.")
    ] = False,
    max_age: Annotated[
        str | None,
        typer.Option("--max-age", metavar="TIME", help="It may be so old. Raft keyspaces only."),
    ] = None,
    level: LevelOption = None,
    r: Annotated[int | None, Replicas] = None,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Print the value of a key and a newline; exit 1 where there is none."""
    if raw and output not in (None, Output.RAW):
        raise UsageError("--raw and --output exclude each other")
    reach = reach_of(keyspace, level, r, "--r", timeout)
    max_age_ms = -1 if max_age is None else _age_ms(max_age)
    if max_age_ms >= 0 and (level is not None or r is not None):
        raise UsageError("--level and --r are for leaderless keyspaces, --max-age for others")

    async def read(connection: "AtomicConnection") -> "Value":
        if max_age_ms >= 0:
            return await connection.get_stale(key_of(key), max_age_ms, reach)
        return await connection.get(key_of(key), reach)

    found = run(endpoints, read)
    if stamp:
        _say_stamp(found)
    if found.value is None:
        no_value(key)
    _print_value(key_of(key), found, Output.RAW if raw else output)


@app.command()
def delete(
    keys: Annotated[list[str], typer.Argument(metavar="KEY...")],
    *,
    level: LevelOption = None,
    w: Annotated[int | None, Replicas] = None,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Delete keys one by one, whether they exist or not; print OK and the stamp of each."""
    reach = reach_of(keyspace, level, w, "--w", timeout)
    names = [key_of(key) for key in keys]

    async def remove(connection: "AdminConnection") -> None:
        for name in names:
            # Printed at once: what was done before a failure must be known.
            print_version(await connection.delete(name, reach))

    run(endpoints, remove)


@app.command()
def expire(
    key: Key,
    ttl: Annotated[str, typer.Argument(metavar="TIME", help="From now: 30s, 12h, 7d.")],
    *,
    level: LevelOption = None,
    w: Annotated[int | None, Replicas] = None,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Let an existing key expire; exit 1 where there is none."""
    from dynakv.cli.common import formats

    ttl_ms = formats.parse_ttl_ms(ttl, "TIME")
    reach = reach_of(keyspace, level, w, "--w", timeout)

    async def change(connection: "AdminConnection") -> bool:
        return await connection.expire(key_of(key), ttl_ms, reach)

    _print_applied(key, run(endpoints, change))


@app.command()
def persist(
    key: Key,
    *,
    level: LevelOption = None,
    w: Annotated[int | None, Replicas] = None,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Take the deadline off an existing key; exit 1 where there is none."""
    reach = reach_of(keyspace, level, w, "--w", timeout)

    async def change(connection: "AdminConnection") -> bool:
        return await connection.persist(key_of(key), reach)

    _print_applied(key, run(endpoints, change), "value, or no deadline")


@app.command("list")
def list_keys(
    prefix: Annotated[str, typer.Argument(metavar="PREFIX", help="Keys that begin with it.")] = "",
    *,
    start: Annotated[str, typer.Option("--start", metavar="KEY", help="The first one.")] = "",
    end: Annotated[str, typer.Option("--end", metavar="KEY", help="Stay below this one.")] = "",
    limit: Annotated[
        str | None, typer.Option("--limit", metavar="N", help="Stop after so many. [default: all]")
    ] = None,
    keys_only: Annotated[bool, typer.Option("--keys-only", help="Leave out values.")] = False,
    count: Annotated[bool, typer.Option("--count", help="Print only how many there are.")] = False,
    output: Annotated[
        Output,
        typer.Option("--output", "-o", help="A table cuts long values; json and raw do not."),
    ] = Output.TABLE,
    keyspace: Keyspace = "default",
    timeout: Annotated[
        str | None, typer.Option("--timeout", metavar="TIME", help="Of a page. [default: 10s]")
    ] = None,
    endpoints: Endpoints = None,
) -> None:
    """Print keys in the order of their bytes. No snapshot: each is read at a moment of its own.

    What json prints, a line a key, is a batch that writes the same keys again.
    """
    from dynakv.cli.common import formats
    from dynakv.cli.common.connection import Range
    from dynakv.cli.kv import output as kv_output

    if prefix and (start or end):
        raise UsageError("PREFIX excludes --start and --end")
    reach = reach_of(keyspace, None, None, "", timeout or f"{kv_output.TIMEOUT_MS}ms")
    wanted = Range(os.fsencode(prefix), os.fsencode(start), os.fsencode(end), keys_only or count)
    most = formats.parse_count(limit, "--limit") if limit is not None else None

    async def read(connection: "AdminConnection") -> int:
        return await kv_output.show(
            connection, wanted, most, reach, None if count else output.value, keys_only=keys_only
        )

    shown = run(endpoints, read)
    if count:
        print(shown)


@app.command()
def batch(
    file: Annotated[str, typer.Argument(metavar="FILE", help="Lines to write; - reads stdin.")],
    *,
    form: Annotated[
        Format | None,
        typer.Option("--format", help="[default: csv for a FILE named so, else json]"),
    ] = None,
    level: LevelOption = None,
    w: Annotated[int | None, Replicas] = None,
    keyspace: Keyspace = "default",
    timeout: Timeout = None,
    endpoints: Endpoints = None,
) -> None:
    """Write many keys: JSON objects, one a line, or CSV whose first row names the columns.

    Fields: op (put, delete, expire, persist; put where it is left out), key, value, ttl (as 30s),
    ttl_ms, expires_at_ms, keep_ttl; key_base64 and value_base64 for bytes that are no text. Lines
    take effect in their order. Progress and each line that failed go to stderr. The exit code is
    that of the worst line: 1 wrong, 2 refused, 3 unknown outcome.
    """
    from dynakv.cli.kv import batch as kv_batch

    reach = reach_of(keyspace, level, w, "--w", timeout)

    async def write(connection: "AdminConnection") -> int:
        return await kv_batch.run_file(connection, file, form.value if form else None, reach)

    raise typer.Exit(run(endpoints, write))


@app.command()
def shell(*, keyspace: Keyspace = "default", endpoints: Endpoints = None) -> None:
    """Take commands one by one, from a prompt or from stdin; `help` lists them."""
    _prompt(endpoints, keyspace)


for _command in app.registered_commands:
    _command.cls = Command


def main() -> NoReturn:
    """Run the `dynakv-cli` command."""
    terminal.run("dynakv-cli", app, EXIT_CODES)


def _prompt(endpoints: str | None, keyspace: str) -> NoReturn:
    from dynakv.cli.kv import repl
    from dynakv.client.settings import endpoints as chosen

    raise typer.Exit(repl.run(chosen(endpoints), keyspace))


def _age_ms(text: str) -> int:
    from dynakv.cli.common import formats

    return formats.parse_duration_ms(text, "--max-age", limits.api.STALENESS_MS_MAX)


def _print_value(key: bytes, found: "Value", form: Output | None) -> None:
    from dynakv.cli.kv import output

    assert found.value is not None
    match form:
        case None:
            output.write(found.value + b"\n")
        case Output.RAW:
            output.write(found.value)
        case Output.JSON:
            output.write(output.value_as_json(key, found))
        case Output.TABLE:
            output.write(output.value_as_table(key, found))


def _say_stamp(found: "Value") -> None:
    from dynakv.cli.common import formats

    version = found.version
    written = "never" if version is None else formats.format_stamp(version.time, version.writer)
    expires = formats.format_time(found.expires_at_ms) if found.expires_at_ms else "never"
    terminal.print_stderr(f"stamp {written}\nexpires {expires}")


def _print_applied(key: str, applied: bool, what: str = "value") -> None:
    if not applied:
        no_value(key, what)
    print("OK")
