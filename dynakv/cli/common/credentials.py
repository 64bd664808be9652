"""The options for TLS and authentication that all commands of a program share.

The options belong to the program, but they may appear anywhere on the command line. They are put
into the environment while the command runs, where every connection and subprocess finds them.
There is no option for a password or a token itself, because other users can see a command line.
"""

import sys
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace
from typer.core import TyperGroup, TyperOption

from dynakv.client.security.credentials import Credentials, read_secret
from dynakv.errors import AuthenticationError

# The metavar and the help text of each option that has a value.
_OPTIONS: Final = {
    "--ca-file": ("FILE", "Use TLS, and trust these CAs."),
    "--cert-file": ("FILE", "A client certificate."),
    "--key-file": ("FILE", "The key of the client certificate."),
    "--user": ("NAME", "Log in with a password: $DYNAKV_PASSWORD, a file or a prompt."),
    "--password-file": ("FILE", "A file with the password."),
    "--token-file": ("FILE", "A file with a token, instead of $DYNAKV_TOKEN."),
}
_HOW_TO_LOG_IN: Final = "log in with --user, --token-file or --cert-file; see --help"
_FLAG: Final = "--tls"
_COMMAND: Final = "dynakv.command"  # The key of the other arguments in the `meta` of the context.


class CredentialsGroup(TyperGroup):
    """The top-level command group of a program that connects to nodes."""

    def __init__(self, **arguments: Any) -> None:
        """Add the options."""
        super().__init__(**arguments)
        text = "Use TLS, by default with the system's CAs. [default: $DYNAKV_TLS]"
        self.params.append(TyperOption(param_decls=[_FLAG], is_flag=True, help=text))
        for name, (metavar, text) in _OPTIONS.items():
            default = f" [default: $DYNAKV_{_field(name).upper()}]"
            self.params.append(
                TyperOption(param_decls=[name], metavar=metavar, help=text + default)
            )

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Move the options in front of the subcommand, and parse the arguments."""
        options: list[str] = []
        others: list[str] = []
        rest = iter(args)
        for word in rest:
            if word == "--":
                others += [word, *rest]
            elif word in _OPTIONS:
                value = next(rest, None)
                if value is None:
                    ctx.fail(f"Option {word!r} requires an argument.")
                options.append(f"{word}={value}")
            elif word == _FLAG or word.partition("=")[0] in _OPTIONS:
                options.append(word)
            else:
                others.append(word)
        others = ctx.meta[_COMMAND] = self.arrange_command(ctx, others)
        return super().parse_args(ctx, options + others)

    def arrange_command(self, ctx: Any, words: list[str]) -> list[str]:
        """Return the other arguments in the order in which to parse them."""
        del ctx
        return words

    def invoke(self, ctx: Any) -> Any:
        """Run the command with the credentials in the environment."""
        given = {_field(name): ctx.params.pop(_field(name)) or None for name in (_FLAG, *_OPTIONS)}
        command = ctx.meta[_COMMAND]
        is_help = command[-1:] in (["-h"], ["--help"]) and "--" not in command
        if command[:1] == ["login"] and not given["token_file"]:
            given["token"] = ""  # The token in the environment may have expired.
        resolved = Credentials(**given).resolve()
        # The default of `tls` must follow a `--ca-file` on a later line of the prompt.
        if not (resolved.tls or resolved.ca_file or resolved.cert_file):
            resolved = replace(resolved, tls=None)
        with (resolved if is_help else _read_one_time_secrets(resolved)).as_default():
            try:
                return super().invoke(ctx)
            except AuthenticationError as error:
                if resolved.user or resolved.token or resolved.token_file or resolved.cert_file:
                    raise
                raise AuthenticationError(f"{error}\n{_HOW_TO_LOG_IN}") from None


def _field(option: str) -> str:
    return option.removeprefix("--").replace("-", "_")


def _read_one_time_secrets(given: Credentials) -> Credentials:
    """Read a secret from a pipe or the terminal now, because a command opens many connections."""
    if given.token_file and not Path(given.token_file).is_file():
        return replace(given, token=read_secret(given.token_file, "--token-file"), token_file=None)
    if given.password_file and not Path(given.password_file).is_file():
        password = read_secret(given.password_file, "--password-file")
        return replace(given, password=password, password_file=None)
    if given.user and not (given.password or given.password_file) and is_interactive():
        return replace(given, password=prompt_password(f"Password of {given.user}: "))
    return given


def is_interactive() -> bool:
    """Return True if the program can prompt for a password."""
    return sys.stdin is not None and sys.stdin.isatty()


def prompt_password(prompt: str) -> str:
    """Read a password from the terminal without showing it. Return "" at the end of the input."""
    import getpass

    try:
        return getpass.getpass(prompt)
    except EOFError:
        return ""
