"""Exit codes and error output, shared by `dynakv`, `dynakv-admin` and `dynakv-cli`.

Data goes to stdout and everything else to stderr. An error is printed as one line without a stack
trace. Setting DYNAKV_TRACEBACK shows the stack trace of an unexpected error. Exit codes follow
sysexits.h where it has a suitable one: 64 is EX_USAGE, 70 is EX_SOFTWARE and 77 is EX_NOPERM.
"""

import contextlib
import errno
import os
import re
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, NoReturn, cast

import typer
from typer.core import TyperGroup

from dynakv.errors import (
    EXIT_SOFTWARE,
    AuthenticationError,
    DynaKVError,
    PermissionDeniedError,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
    UsageError,
)
from dynakv.version import __version__

# Exit codes of `dynakv-cli`.
EXIT_NOT_FOUND: Final = 1
EXIT_UNAVAILABLE: Final = 2
EXIT_UNKNOWN: Final = 3
EXIT_CODES: Final[dict[type[BaseException], int]] = {
    RefusedError: EXIT_UNAVAILABLE,
    UnknownOutcomeError: EXIT_UNKNOWN,
}


# Exit codes of all programs.
EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 64
EXIT_NO_PERMISSION: Final = 77
EXIT_INTERRUPTED: Final = 130
EXIT_BROKEN_PIPE: Final = 141  # The reader closed stdout. A shell reports SIGPIPE with this code.

# Stop gRPC from writing its own log lines to stderr. This must happen before gRPC is imported. The
# failures that it would log are also raised as errors.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")

# Errors that usually mean that stdout cannot be written. EBADF means that it is closed.
_UNWRITABLE: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EBADF)

_LINE = re.compile(r"^(?! )", re.MULTILINE)  # An indented line continues the line above it.

# The base class of the argument parser's errors. Newer versions of typer bundle their own copy of
# click, so the class is found through a name that all versions export.
_ParserError = cast(type[Exception], typer.BadParameter.__base__)

# The commands that users most often give to the wrong program, by the program that has them.
COMMON_COMMANDS: Final = {
    "dynakv": ("start", "demo"),
    "dynakv-cli": ("put", "set", "get", "delete", "del", "list", "count", "export", "import"),
    "dynakv-admin": ("status", "ring", "keyspace"),
}
_UNKNOWN_COMMAND: Final = re.compile(r"No such command '(\w+)'\.")


def create_app(
    name: str,
    text: str,
    *,
    group: type[TyperGroup] | None = None,
) -> typer.Typer:
    """Create a Typer application with `--version` and no commands.

    The help is plain text, because importing rich would take half of the 150 ms startup budget.
    """
    app = typer.Typer(
        name=name,
        cls=group,
        help=text,
        no_args_is_help=True,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"]},
    )

    @app.callback()
    def root(
        version: bool = typer.Option(
            False,
            "--version",
            help="Show the version and exit.",
            is_eager=True,
            callback=_print_version,
        ),
    ) -> None:
        del version

    root.__doc__ = text
    return app


def run(
    name: str,
    app: Callable[..., object],
    codes: Mapping[type[BaseException], int] | None = None,
    arguments: list[str] | None = None,
) -> NoReturn:
    """Run a command and exit the process with its exit code.

    `codes` maps error classes to exit codes, and the first match applies. A UsageError exits with
    64, and any other DynaKVError with 1.
    """
    sys.exit(exit_code(name, app, codes, arguments))


def exit_code(
    name: str,
    app: Callable[..., object],
    codes: Mapping[type[BaseException], int] | None = None,
    arguments: list[str] | None = None,
) -> int:
    """Run a command like `run`, but return the exit code. Errors are printed to stderr."""
    _replace_closed_streams()
    try:
        code = app(args=arguments, prog_name=name, standalone_mode=False)
        # Flush now, so that a write error is handled here and not at exit.
        print(end="", flush=True)
    except _ParserError as error:
        return _report_parser_error(name, error)
    except DynaKVError as error:
        return report_error(name, error, codes)
    except (typer.Abort, KeyboardInterrupt):
        return EXIT_INTERRUPTED
    except (BrokenPipeError, SystemExit) as error:
        if isinstance(error, SystemExit) and not isinstance(error.__context__, BrokenPipeError):
            raise  # Typer also raises SystemExit after a broken pipe, which is handled below.
        _drop_output()
        return EXIT_BROKEN_PIPE
    except Exception as error:  # noqa: BLE001 - the user sees one line, not a stack trace
        return _report_unexpected(name, error)
    return code if isinstance(code, int) else 0


def _replace_closed_streams() -> None:
    """Replace standard streams that the caller closed (`>&-`), which Python sets to None.

    Writes to stdout then fail as they would on a full disk, and writes to stderr are discarded.
    """
    if sys.stdout is None:
        sys.stdout = os.fdopen(os.open(os.devnull, os.O_RDONLY), "w")
    if sys.stderr is None:
        sys.stderr = os.fdopen(os.open(os.devnull, os.O_WRONLY), "w")


def _report_unexpected(name: str, error: Exception) -> int:
    unwritable = isinstance(error, OSError) and error.errno in _UNWRITABLE
    if unwritable:
        _drop_output()
    if "DYNAKV_TRACEBACK" in os.environ:
        traceback.print_exception(error)
    elif unwritable:
        print_stderr(f"{name}: cannot write: {error}")
    else:
        print_stderr(
            f"{name}: internal error: {type(error).__name__}: {error} "
            "(DYNAKV_TRACEBACK=1 shows where)"
        )
    return EXIT_FAILED if unwritable else EXIT_SOFTWARE


def _drop_output() -> None:
    """Redirect stdout to /dev/null, so that the flush at exit does not fail again."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def report_error(
    name: str, error: DynaKVError, codes: Mapping[type[BaseException], int] | None = None
) -> int:
    """Print an error to stderr with the program's name on each line, and return its exit code."""
    print_stderr(_LINE.sub(f"{name}: ", str(error)))
    known = {
        **(codes or {}),
        AuthenticationError: EXIT_NO_PERMISSION,
        PermissionDeniedError: EXIT_NO_PERMISSION,
        UsageError: EXIT_USAGE,
    }
    return next((c for kind, c in known.items() if isinstance(error, kind)), EXIT_FAILED)


def unreachable_error(endpoints: Iterable[str], tls_problem: str = "") -> UnreachableError:
    """Return the error for a command that could not connect to any of its endpoints."""
    if tls_problem:
        error = UnreachableError(f"no endpoint could be reached; {tls_problem}")
        error.node_message = tls_problem
        return error
    return UnreachableError(
        f"no endpoint could be reached; tried {', '.join(endpoints)} "
        "(name the gRPC ports of other nodes with --endpoints or DYNAKV_ENDPOINTS)"
    )


@contextlib.contextmanager
def concise_errors(endpoints: Iterable[str]) -> Iterator[None]:
    """Shorten the messages of client errors that the block raises, for the command line.

    The new message is the node's own, without the list of attempts.
    """
    try:
        yield
    except UnreachableError as error:
        raise unreachable_error(endpoints, error.node_message) from None
    except DynaKVError as error:
        if not error.node_message:
            raise
        # A refusal may be specific to one node, so its message names the node.
        prefix = f"{error.endpoint}: " if isinstance(error, RefusedError) else ""
        # The client sends each call as a pipeline step, which means nothing to the command's user.
        message = re.sub(r"^steps\[\d+\]\.\w+: ", "", error.node_message)
        raise type(error)(prefix + message) from None


def print_stderr(text: str) -> None:
    """Print a message for the user to stderr."""
    print(text, file=sys.stderr, flush=True)


def _report_parser_error(name: str, error: Exception) -> int:
    message = error.format_message() if hasattr(error, "format_message") else str(error)
    context = getattr(error, "ctx", None)
    if type(error).__name__ == "NoArgsIsHelpError":
        print_stderr(message)
    else:
        command = context.command_path if context is not None else name
        if command == name:
            message = _suggest_other_program(message)
        print_stderr(f"{command}: {' '.join(message.split())} (see '{command} --help')")
    return EXIT_USAGE


def _suggest_other_program(message: str) -> str:
    """Name the right program if a parser error is about a command that another program has."""
    if unknown := _UNKNOWN_COMMAND.match(message):
        for program, commands in COMMON_COMMANDS.items():
            if unknown[1] in commands:
                return f"{unknown[0]} Did you mean '{program} {unknown[1]}'?"
    return message


def _print_version(requested: bool) -> None:
    if requested:
        print(f"dynakv {__version__}")
        raise typer.Exit
