"""The top-level command group of `dynakv-cli` and `dynakv-admin`.

Options that many commands share may also come before the command, as in etcdctl. The group moves
them behind the command's name, so each command still declares and validates its own options.
"""

from itertools import islice
from typing import Any, ClassVar, Final

from typer.core import TyperOption

from dynakv.cli.common.credentials import CredentialsGroup

# By long name: the short names, the metavar and the help text.
_OPTIONS: Final = {
    "--endpoints": (
        ["-e"],
        "HOST:PORT,...",
        "The nodes to connect to. [default: $DYNAKV_ENDPOINTS, else 127.0.0.1:50051]",
    ),
    "--keyspace": (["-k"], "NAME", "The keyspace, for the commands that take one."),
    "--timeout": ([], "TIME", "The time limit, such as 500ms. See the help of each command."),
    "--output": (["-o"], "table|json", "The output format, for the commands that print data."),
}
_LONG_NAMES: Final = {
    name: long for long, (short, _, _) in _OPTIONS.items() for name in (long, *short)
}


class ProgramGroup(CredentialsGroup):
    """A command group that accepts the shared options before the names of its commands."""

    default_command: ClassVar[str] = ""  # The command that runs if there are only options.
    aliases: ClassVar[dict[str, str]] = {}  # Other names of commands. The help does not list them.

    def __init__(self, **arguments: Any) -> None:
        """Declare the shared options, so that the help lists them."""
        super().__init__(**arguments)
        self.params[:0] = [
            TyperOption(param_decls=[name, *short], metavar=metavar, help=text, expose_value=False)
            for name, (short, metavar, text) in _OPTIONS.items()
        ]

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        """Return the command that has this name or alias, or None."""
        return super().get_command(ctx, self.aliases.get(cmd_name, cmd_name))

    def arrange_command(self, ctx: Any, words: list[str]) -> list[str]:
        """Move the shared options behind the name of the innermost command."""
        command: Any = self
        names: list[str] = []
        options: list[str] = []
        rest = iter(words)
        for word in rest:
            name = word.partition("=")[0] if word.startswith("--") else word[:2]
            if name in _LONG_NAMES:
                value = list(islice(rest, word == name))
                if word == name and not value:
                    ctx.fail(f"Option {word!r} requires an argument.")
                options += [word, *value]
            elif (inner := command.get_command(ctx, word)) is not None:
                command = inner
                names.append(word)
                if not hasattr(command, "get_command"):
                    break
            else:
                # The parser rejects this word, unless it is an option such as --help.
                return [*names, *(options if _takes_options(command) else ()), word, *rest]
        if command is self and self.default_command and not ctx.resilient_parsing:  # Completion.
            return [self.default_command, *options]
        return [*names, *(options if _takes_options(command) else ()), *rest]


def _takes_options(command: Any) -> bool:
    """Return False for a group that only holds other commands."""
    return bool(command.params) or not hasattr(command, "get_command")
