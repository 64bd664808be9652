"""The reference of a command-line program, from the help texts of its commands and options."""

import inspect
from collections.abc import Iterator
from enum import Enum
from typing import Any, Final

from typer.main import get_command

from docs.hooks.reference.text import code_list, inline, paragraphs, require, table
from dynakv.cli.admin.commands import main as admin
from dynakv.cli.kv import main as kv
from dynakv.cli.server import main as server

APPS: Final = {"dynakv": server.app, "dynakv-admin": admin.app, "dynakv-cli": kv.app}


def generate(program: str) -> Iterator[str]:
    """Yield a section for each command of one of the `APPS`."""
    root = get_command(APPS[program])
    yield paragraphs(require(root.help, program))
    shared = _parameter_rows(root, program)
    yield table(("Option", "Description"), shared)
    yield from _describe_subcommands(root, program, shared)


# Typer keeps the classes of its commands and parameters private, so they have the type Any here.
def _describe_subcommands(group: Any, path: str, shared: list[tuple[str, str]]) -> Iterator[str]:
    """Describe the commands of a group, without repeating the program's `shared` options."""
    for name, command in sorted(getattr(group, "commands", {}).items()):
        if command.hidden:
            continue
        full_name = f"{path} {name}"
        yield f"{'###' if ' ' in path else '##'} {full_name.partition(' ')[2]}"
        yield f"```text\n{full_name} {_usage(command)}\n```"
        yield paragraphs(inspect.cleandoc(require(command.help, full_name)))
        rows = [row for row in _parameter_rows(command, full_name) if row not in shared]
        yield table(("Argument or option", "Description"), rows)
        yield from _describe_subcommands(command, full_name, shared)


def _usage(command: Any) -> str:
    if hasattr(command, "commands"):
        return "[OPTIONS] [COMMAND]" if command.invoke_without_command else "COMMAND"
    words = []
    for parameter in command.params:
        if parameter.param_type_name == "argument":
            name = _value_name(parameter).strip("[].") + ("..." if parameter.nargs < 0 else "")
            words.append(name if parameter.required else f"[{name}]")
        elif parameter.required:
            words.append(f"{parameter.opts[0]} {_value_name(parameter)}")
    return " ".join([*words, "[OPTIONS]"])


def _value_name(parameter: Any) -> str:
    choices = getattr(parameter.type, "choices", ())
    return str(parameter.metavar or "|".join(choices) or parameter.name.upper())


def _parameter_rows(command: Any, full_name: str) -> list[tuple[str, str]]:
    rows = []
    for parameter in command.params:
        if parameter.hidden:
            continue
        if parameter.param_type_name == "argument":
            names = [_value_name(parameter)]
        else:
            names = [*sorted(parameter.opts, key=len), *parameter.secondary_opts]
            if not parameter.is_flag:
                names[-1] += f" {_value_name(parameter)}"
        description = require(parameter.help, f"{full_name} {names[-1]}")
        default = parameter.default
        default = default.value if isinstance(default, Enum) else default
        if default and parameter.show_default is True and "[default" not in description:
            description += f" [default: {default}]"
        rows.append((code_list(names), inline(description)))
    return rows
