"""`Credentials`: the TLS files and the password or token of a client, and their variables.

This module imports neither gRPC nor `ssl`, so the command-line programs can use it at startup.
"""

import contextlib
import os
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, Self

from msgspec import Struct
from msgspec.structs import asdict

from dynakv.errors import UsageError

FilePath = str | os.PathLike[str]

SECRET_BYTES_MAX: Final = 16 << 10  # The largest password file or token file.

_BOOLEANS: Final = {
    **dict.fromkeys(("1", "true", "yes", "on"), True),
    **dict.fromkeys(("0", "false", "no", "off"), False),
}
_CERTIFICATE: Final = ("cert_file", "key_file")
_PASSWORD: Final = ("password", "password_file")
_TOKEN: Final = ("token", "token_file")


class Credentials(Struct, frozen=True, kw_only=True):
    """The way in which a client verifies the nodes and proves its identity to them.

    A field that is not given comes from the environment variable of the same name, such as
    DYNAKV_CA_FILE. A `user` or password that is given here overrides a token in the environment.
    Otherwise a token overrides a password, and both override the certificate's user. The client
    reads the files again when they change.

    Attributes:
        ca_file: PEM file with the CAs that sign the nodes' certificates. Default: the system's.
        cert_file: PEM file with the client's certificate, whose common name is a user.
        key_file: PEM file with the unencrypted private key of `cert_file`.
        tls: Use TLS. Default: True if there is a `ca_file` or a `cert_file`.
        user: The user to whom the password belongs.
        password: The user's password.
        password_file: A file with the password. A final line break is ignored.
        token: A JWT, or a function that returns the current one. The client calls the function for
            every request, so it must not block.
        token_file: A file with a JWT.
    """

    ca_file: FilePath | None = None
    cert_file: FilePath | None = None
    key_file: FilePath | None = None
    tls: bool | None = None
    user: str | None = None
    password: str | None = None
    password_file: FilePath | None = None
    token: str | Callable[[], str] | None = None
    token_file: FilePath | None = None

    def __repr__(self) -> str:
        """Leave out the password and the token."""
        fields = (f"{name}={value!r}" for name, value in self.__rich_repr__())
        return f"Credentials({', '.join(fields)})"

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        """Return the fields that are set, for `rich`, with placeholders for the secrets."""
        return [
            (name, "..." if name in ("password", "token") else value)
            for name, value in asdict(self).items()
            if value is not None
        ]

    def resolve(self) -> Self:
        """Return a copy that is completed from the environment, with at most a password or a token.

        Raises:
            UsageError: The fields contradict each other, or DYNAKV_TLS is not a boolean.
        """
        given = {name: value for name, value in asdict(self).items() if value is not None}
        has_login = not given.keys().isdisjoint(("user", *_PASSWORD))
        if has_login and (self.token or self.token_file):
            raise UsageError("give either a user with a password or a token, but not both")
        fields: dict[str, Any] = {
            name: os.environ.get(_variable(name)) or None for name in self.__struct_fields__
        }
        for group in (_CERTIFICATE, _PASSWORD, _TOKEN):
            if not given.keys().isdisjoint(group) or (group is _TOKEN and has_login):
                fields |= dict.fromkeys(group)
        fields |= given
        if fields["token"] or fields["token_file"]:
            fields |= dict.fromkeys(("user", *_PASSWORD))
        if fields["tls"] is None:
            fields["tls"] = bool(fields["ca_file"] or fields["cert_file"])
        elif isinstance(fields["tls"], str):
            fields["tls"] = _parse_boolean(fields["tls"])
        _check_fields(fields)
        return type(self)(**fields)

    def read_password(self) -> str:
        """Return the password of `user`. Raise UsageError if there is none."""
        if self.password_file:
            return read_secret(self.password_file, describe_field("password_file"))
        if not self.password:
            raise UsageError(
                f"user {self.user!r} has no password: set {describe_field('password')} or "
                f"{describe_field('password_file')}"
            )
        return self.password

    def to_environment(self) -> dict[str, str]:
        """Return all environment variables for these credentials, with "" for an unset field.

        Raises:
            UsageError: The token is a function.
        """
        if callable(self.token):
            raise UsageError("a function that returns tokens cannot be put into the environment")
        fields = asdict(self)
        if self.tls is not None:
            fields["tls"] = str(self.tls).lower()
        return {_variable(name): os.fspath(value or "") for name, value in fields.items()}

    @contextlib.contextmanager
    def as_default(self) -> Iterator[None]:
        """Put these credentials into the process's environment for the duration of a block."""
        variables = self.to_environment()
        previous = {name: os.environ[name] for name in variables if name in os.environ}
        os.environ.update(variables)
        try:
            yield
        finally:
            for name in variables:
                os.environ.pop(name, None)
            os.environ.update(previous)


def describe_field(name: str) -> str:
    """Name a field of `Credentials` and its environment variable, for an error message."""
    return f"{name} ({_variable(name)})"


def read_file(path: FilePath, origin: str, bytes_max: int) -> bytes:
    """Return the contents of a file. `origin` names the setting that gave the path.

    Raises:
        UsageError: The file is unreadable, is empty or has more than `bytes_max` bytes.
    """
    try:
        with open(path, "rb") as file:  # noqa: PTH123 - importing pathlib slows down the startup
            content = file.read(bytes_max + 1)
    except OSError as error:
        raise UsageError(f"{origin}: cannot read {os.fspath(path)!r}: {error.strerror}") from None
    if not content.strip() or len(content) > bytes_max:
        raise UsageError(f"{origin}: {os.fspath(path)!r} must have 1 to {bytes_max} bytes")
    return content


def read_secret(path: FilePath, origin: str) -> str:
    """Return the password or token in a file, without trailing line breaks, like `read_file`."""
    content = read_file(path, origin, SECRET_BYTES_MAX)
    return content.decode(errors="surrogateescape").rstrip("\r\n")


def _variable(field: str) -> str:
    return f"DYNAKV_{field.upper()}"


def _parse_boolean(text: str) -> bool:
    if text.lower() not in _BOOLEANS:
        raise UsageError(f"{describe_field('tls')} = {text!r}: must be true or false")
    return _BOOLEANS[text.lower()]


def _check_fields(fields: Mapping[str, Any]) -> None:
    for first, second in (_PASSWORD, _TOKEN):
        if fields[first] and fields[second]:
            raise UsageError(
                f"{describe_field(first)} and {describe_field(second)} exclude each other"
            )
    needs = (_CERTIFICATE, _CERTIFICATE[::-1], ("password", "user"), ("password_file", "user"))
    for first, second in needs:
        if fields[first] and not fields[second]:
            raise UsageError(f"{describe_field(first)} requires {describe_field(second)}")
    for name in ("user", "password"):
        if not isinstance(fields[name], str | None):
            raise UsageError(f"{name} must be a str, not {type(fields[name]).__name__}")
    if ":" in (fields["user"] or ""):  # The value is not shown, because it may be `user:password`.
        raise UsageError(f"{describe_field('user')} must not contain a colon")
