"""The options and help texts of the commands for users, roles and tokens.

See `cli/admin/auth.py`.
"""

from pathlib import Path
from typing import Annotated

import typer

from dynakv.cli.admin.commands.options import Endpoints, Yes, require_yes
from dynakv.cli.common.formats import Output, OutputOption
from dynakv.errors import UsageError

user_app = typer.Typer(help="Manage users and their roles.", no_args_is_help=True)
role_app = typer.Typer(help="Manage roles and their permissions.", no_args_is_help=True)

User = Annotated[str, typer.Argument(metavar="USER", help="The name of the user.")]
Role = Annotated[str, typer.Argument(metavar="ROLE", help="The name of the role.")]
Roles = Annotated[list[str], typer.Argument(metavar="ROLE...", help="The names of the roles.")]
NewPasswordFile = Annotated[
    Path | None,
    typer.Option(
        "--new-password-file",
        metavar="FILE",
        help="A file with the new password, or - for stdin. [default: a prompt]",
    ),
]
NoPassword = Annotated[
    bool, typer.Option("--no-password", help="Allow only certificates and external tokens.")
]
Permissions = Annotated[
    str,
    typer.Argument(metavar="PERMISSION,...", help="Any of read, write, monitor and admin."),
]
GrantKeyspace = Annotated[
    str | None,
    typer.Option(
        "--keyspace",
        "-k",
        metavar="NAME",
        help="A keyspace, or '*' for all. [default: the cluster]",
    ),
]
Prefix = Annotated[
    str | None,
    typer.Option("--prefix", metavar="PREFIX", help="Only the keys that start with this prefix."),
]


@user_app.command("create")
def create_user(
    name: User,
    *,
    role: Annotated[
        list[str] | None,
        typer.Option("--role", metavar="ROLE", help="A role of the user. It can be repeated."),
    ] = None,
    new_password_file: NewPasswordFile = None,
    no_password: NoPassword = False,
    endpoints: Endpoints = None,
) -> None:
    """Create a user."""
    from dynakv.cli.admin import auth

    password = auth.read_new_password(name, new_password_file, no_password=no_password)
    result = f"user {name} created"
    auth.change(endpoints, "CreateUser", result, name=name, roles=role, password=password)


@user_app.command("list")
def list_users(*, output: OutputOption = Output.TABLE, endpoints: Endpoints = None) -> None:
    """List the users and their roles."""
    from dynakv.cli.admin import auth

    auth.show_users(endpoints, json_output=output is Output.JSON)


@user_app.command("set-password")
def set_password(
    name: User,
    *,
    new_password_file: NewPasswordFile = None,
    no_password: NoPassword = False,
    endpoints: Endpoints = None,
) -> None:
    """Replace or remove a user's password.

    This ends the user's logins and invalidates the tokens that the cluster has issued to it.
    """
    from dynakv.cli.admin import auth

    password = auth.read_new_password(name, new_password_file, no_password=no_password)
    result = f"password of user {name} {'removed' if no_password else 'changed'}"
    auth.change(
        endpoints, "AlterUser", result, name=name, password=password, no_password=no_password
    )


@user_app.command("grant")
def grant_roles(name: User, roles: Roles, *, endpoints: Endpoints = None) -> None:
    """Give roles to a user."""
    from dynakv.cli.admin import auth

    result = f"granted {', '.join(roles)} to user {name}"
    auth.change(endpoints, "AlterUser", result, name=name, add_roles=roles)


@user_app.command("revoke")
def revoke_roles(name: User, roles: Roles, *, endpoints: Endpoints = None) -> None:
    """Take roles away from a user."""
    from dynakv.cli.admin import auth

    result = f"revoked {', '.join(roles)} from user {name}"
    auth.change(endpoints, "AlterUser", result, name=name, remove_roles=roles)


@user_app.command("drop")
def drop_user(name: User, *, yes: Yes = False, endpoints: Endpoints = None) -> None:
    """Remove a user, and end its logins.

    The last user with admin on the cluster cannot be removed.
    """
    from dynakv.cli.admin import auth

    require_yes(f"removes user {name} and its password, and ends its logins", yes=yes)
    auth.change(endpoints, "DropUser", f"user {name} dropped", name=name)


@role_app.command("create")
def create_role(name: Role, *, endpoints: Endpoints = None) -> None:
    """Create a role without permissions."""
    from dynakv.cli.admin import auth

    auth.change(endpoints, "CreateRole", f"role {name} created", name=name)


@role_app.command("list")
def list_roles(*, output: OutputOption = Output.TABLE, endpoints: Endpoints = None) -> None:
    """List the roles and their permissions."""
    from dynakv.cli.admin import auth

    auth.show_roles(endpoints, json_output=output is Output.JSON)


@role_app.command("grant")
def grant_permissions(
    name: Role,
    permissions: Permissions,
    *,
    keyspace: GrantKeyspace = None,
    prefix: Prefix = None,
    endpoints: Endpoints = None,
) -> None:
    """Add permissions to a role.

    \b
    With --keyspace:
      read     Get, list and count keys.
      write    Put and delete keys. It does not include read.
      admin    Both, and without --prefix also alter or drop the keyspace.

    \b
    Without --keyspace:
      monitor  Read the status and the metrics, but no keys.
      admin    Everything.
    """
    from dynakv.cli.admin import auth

    grants = auth.parse_grants(permissions, keyspace, prefix)
    result = f"granted {auth.describe_grants(grants)} to role {name}"
    auth.change(endpoints, "AlterRole", result, name=name, add_grants=grants)


@role_app.command("revoke")
def revoke_permissions(
    name: Role,
    permissions: Permissions,
    *,
    keyspace: GrantKeyspace = None,
    prefix: Prefix = None,
    endpoints: Endpoints = None,
) -> None:
    """Remove permissions from a role.

    The keyspace and the prefix must be those with which the permissions were granted.
    """
    from dynakv.cli.admin import auth

    grants = auth.parse_grants(permissions, keyspace, prefix)
    result = f"revoked {auth.describe_grants(grants)} from role {name}"
    auth.change(endpoints, "AlterRole", result, name=name, remove_grants=grants)


@role_app.command("drop")
def drop_role(name: Role, *, yes: Yes = False, endpoints: Endpoints = None) -> None:
    """Remove a role, and take it away from all users."""
    from dynakv.cli.admin import auth

    require_yes(f"removes role {name} and its permissions from all users", yes=yes)
    auth.change(endpoints, "DropRole", f"role {name} dropped", name=name)


def login(
    *,
    save: Annotated[
        Path | None,
        typer.Option("--save", metavar="FILE", help="Write the token to this private file."),
    ] = None,
    endpoints: Endpoints = None,
) -> None:
    """Exchange a password or certificate for a token.

    The command prints the token, and ignores one that is already in the environment.

    \b
    Example:
      export DYNAKV_TOKEN=$(dynakv-admin login --user alice)
    """
    from dynakv.cli.admin import auth

    auth.login(endpoints, save)


def whoami(*, output: OutputOption = Output.TABLE, endpoints: Endpoints = None) -> None:
    """Show the current user and its permissions."""
    from dynakv.cli.admin import auth

    auth.show_identity(endpoints, json_output=output is Output.JSON)


def change_password(
    *, new_password_file: NewPasswordFile = None, endpoints: Endpoints = None
) -> None:
    """Change your own password.

    This needs --user and the current password, but no permission.
    """
    from dynakv.cli.admin import auth
    from dynakv.client.security.credentials import Credentials

    current = Credentials().resolve()
    if not current.user:
        raise UsageError("changing your password requires --user and the current password")
    auth.change(
        endpoints,
        "ChangePassword",
        f"password of user {current.user} changed",
        current_password=current.read_password(),
        new_password=auth.read_new_password(current.user, new_password_file),
    )


def rotate_token_key(
    *,
    revoke: Annotated[
        bool, typer.Option("--revoke", help="Also invalidate all tokens that were issued.")
    ] = False,
    yes: Yes = False,
    endpoints: Endpoints = None,
) -> None:
    """Sign the cluster's tokens with a new key."""
    from dynakv.cli.admin import auth

    if revoke:
        require_yes("invalidates every token that the cluster has issued", yes=yes)
    result = f"token key rotated{', and all tokens revoked' if revoke else ''}"
    auth.change(endpoints, "RotateTokenKey", result, revoke=revoke)


def add_commands(app: typer.Typer) -> None:
    """Add this module's commands to `dynakv-admin`."""
    app.add_typer(user_app, name="user")
    app.add_typer(role_app, name="role")
    for command in (login, whoami, change_password, rotate_token_key):
        app.command()(command)
