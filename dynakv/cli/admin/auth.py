"""`dynakv-admin user`, `role`, `login` and `whoami`: call the Auth service and print the result."""

import asyncio
import json
import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final

import typer

from dynakv import limits
from dynakv.cli.admin.keyspace import EXIT_UNKNOWN
from dynakv.cli.common import credentials, formats, terminal
from dynakv.cli.common.connection import AdminConnection
from dynakv.cli.common.tables import align_columns
from dynakv.client import settings
from dynakv.client.security.credentials import read_secret
from dynakv.core.auth.model import ALL_KEYSPACES, Permission
from dynakv.errors import UnknownOutcomeError, UsageError
from dynakv.reports.text import escape_bytes, format_time
from dynakv.security.durable_files import replace_file
from dynakv.v1 import auth_pb2 as pb

_PERMISSION_NAMES: Final = {
    pb.Permission.Value(f"PERMISSION_{permission.name}"): permission.value
    for permission in Permission
}


def change(endpoints: str | None, method: str, result: str, **fields: Any) -> None:
    """Call a method that changes users, roles or token keys, and print `result` if it succeeds.

    `fields` are those of the method's request. After an unknown outcome, the command exits with 3.
    """
    try:
        response = _call(endpoints, method, fields, writes=True)
    except UnknownOutcomeError as error:
        codes: dict[type[BaseException], int] = {UnknownOutcomeError: EXIT_UNKNOWN}
        raise typer.Exit(terminal.report_error("dynakv-admin", error, codes)) from None
    print(f"{result}: layout epoch {response.epoch}")


def _call(
    endpoints: str | None, method: str, fields: dict[str, Any], *, writes: bool = False
) -> Any:
    try:
        request = getattr(pb, f"{method}Request")(**fields)
    except ValueError:  # The error would contain the value, which may be a password.
        raise UsageError("names and passwords must be valid UTF-8") from None

    async def send() -> Any:
        async with AdminConnection(settings.endpoints(endpoints)) as connection:
            timeout_ms = limits.topology.CHANGE_TIMEOUT_MS if writes else 0
            return await connection.call(method, request, timeout_ms, writes=writes)

    return asyncio.run(send())


def read_new_password(user: str, file: Path | None, *, no_password: bool = False) -> str | None:
    """Read a new password from a file, from stdin (`-`) or twice from the terminal.

    Returns:
        The password, or None with `no_password`.

    Raises:
        UsageError: There is no source for the password, or the two entries differ.
    """
    if no_password:
        if file is not None:
            raise UsageError("--new-password-file and --no-password exclude each other")
        return None
    if file is not None:
        return read_secret("/dev/stdin" if str(file) == "-" else file, "--new-password-file")
    if not credentials.is_interactive():
        raise UsageError("there is no terminal to prompt for a password; give --new-password-file")
    password = credentials.prompt_password(f"New password of {user}: ")
    if password != credentials.prompt_password("Repeat the new password: "):
        raise UsageError("the two passwords differ; nothing was changed")
    return password


def parse_grants(permissions: str, keyspace: str | None, prefix: str | None) -> list[pb.Grant]:
    """Return one grant for each of the comma-separated permissions, or raise UsageError."""
    # An empty value, as from an unset shell variable, must not widen the grant.
    if keyspace == "":
        raise UsageError("--keyspace must not be empty; omit it to grant on the cluster")
    raw_prefix = b"" if prefix is None else formats.parse_key(prefix, "--prefix")
    if raw_prefix and keyspace is None:
        raise UsageError("--prefix requires --keyspace")
    names = dict.fromkeys(name.strip() for name in permissions.split(","))
    for name in names:
        if name not in _PERMISSION_NAMES.values():
            raise UsageError(f"permission {name!r} must be one of {', '.join(Permission)}")
        if keyspace is None and name in (Permission.READ, Permission.WRITE):
            raise UsageError(f"{name} requires --keyspace NAME, or --keyspace '*' for all")
    return [
        pb.Grant(permission=f"PERMISSION_{name.upper()}", keyspace=keyspace, prefix=raw_prefix)
        for name in names
    ]


def describe_grants(grants: Sequence[pb.Grant]) -> str:
    """Describe grants that have the same scope, such as `read, write on keyspace default`."""
    names = ", ".join(_PERMISSION_NAMES[grant.permission] for grant in grants)
    return f"{names} on {_describe_scope(grants[0])}"


def _describe_scope(grant: pb.Grant) -> str:
    special = {"": "the cluster", ALL_KEYSPACES: "all keyspaces"}
    scope = special.get(grant.keyspace, f"keyspace {grant.keyspace}")
    return f"{scope}, prefix {escape_bytes(grant.prefix)}" if grant.prefix else scope


def login(endpoints: str | None, save: Path | None) -> None:
    """Fetch a token, and print it or write it to a file that only its owner can read."""
    response = _call(endpoints, "Login", {})
    if save is None:
        print(response.token, flush=True)
    else:
        try:  # A client that reads the file at the same time must get a whole token.
            replace_file(save, f"{response.token}\n".encode())
        except OSError as error:
            raise UsageError(
                f"--save: cannot write {os.fspath(save)!r}: {error.strerror}"
            ) from None
    terminal.print_stderr(f"logged in as {response.user} until {format_time(response.expires_ms)}")


def show_identity(endpoints: str | None, *, json_output: bool) -> None:
    """Print the caller's user, the way in which it logged in, and its roles."""
    response = _call(endpoints, "WhoAmI", {})
    if json_output:
        _print_json(
            user=response.user,
            method=response.method,
            expires_ms=response.expires_ms or None,
            roles=_roles_as_json(response.roles),
        )
        return
    until = f" until {format_time(response.expires_ms)}" if response.expires_ms else ""
    print(f"{response.user}, logged in by {response.method}{until}")
    print(_format_roles(response.roles) if response.roles else "The user has no roles.")


def show_users(endpoints: str | None, *, json_output: bool) -> None:
    """Print all users."""
    response = _call(endpoints, "ListUsers", {})
    if json_output:
        users = [
            {"name": user.name, "roles": list(user.roles), "has_password": user.has_password}
            for user in response.users
        ]
        _print_json(epoch=response.epoch, users=users)
        return
    rows = [
        [user.name, "yes" if user.has_password else "no", ", ".join(user.roles) or "-"]
        for user in response.users
    ]
    print("\n".join(align_columns([["USER", "PASSWORD", "ROLES"], *rows], set())))


def show_roles(endpoints: str | None, *, json_output: bool) -> None:
    """Print all roles."""
    response = _call(endpoints, "ListRoles", {})
    if json_output:
        _print_json(epoch=response.epoch, roles=_roles_as_json(response.roles))
    else:
        print(_format_roles(response.roles))


def _format_roles(roles: Iterable[pb.Role]) -> str:
    rows = [["ROLE", "PERMISSION", "SCOPE"]]
    for role in roles:
        rows += [
            [role.name, _PERMISSION_NAMES[grant.permission], _describe_scope(grant)]
            for grant in role.grants
        ] or [[role.name, "-", "-"]]
    return "\n".join(align_columns(rows, set()))


def _roles_as_json(roles: Iterable[pb.Role]) -> list[dict[str, object]]:
    return [
        {
            "name": role.name,
            "grants": [
                {
                    "permission": _PERMISSION_NAMES[grant.permission],
                    "keyspace": grant.keyspace or None,
                    "prefix": escape_bytes(grant.prefix),
                }
                for grant in role.grants
            ],
        }
        for role in roles
    ]


def _print_json(**fields: object) -> None:
    print(json.dumps(fields, indent=2))
