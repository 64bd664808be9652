"""The reference of the Redis commands, from the command table and the permission table."""

from collections.abc import Iterator
from itertools import groupby

from docs.hooks.reference.text import code_list, require, table
from dynakv.api.redis.commands.table import CATALOG, UNSUPPORTED
from dynakv.api.redis.protocol.permissions import PERMISSIONS


def generate() -> Iterator[str]:
    """Yield a section for each group of commands, and one for the unsupported commands."""
    for group, commands in groupby(CATALOG.values(), lambda command: command.group):
        yield f"## {group[0].upper()}{group[1:]} commands"
        rows = [
            (
                f"`{command.name}`",
                command.support.value,
                require(command.summary, f"The Redis command {command.name}"),
                _permission(command.name),
            )
            for command in commands
        ]
        yield table(("Command", "Supported", "Description", "Permission"), rows)
    yield "## Unsupported commands"
    yield "A node answers any command that is not listed above with an error. Here are examples."
    unsupported = [(group, code_list(names.split())) for group, names in UNSUPPORTED.items()]
    yield table(("Group", "Commands"), unsupported)


def _permission(command: str) -> str:
    exceptions = [
        f"`{name.replace('|', ' ')}` needs {requirement.value}"
        for name, requirement in PERMISSIONS.items()
        if name.startswith(f"{command}|")
    ]
    return "; ".join([PERMISSIONS[command].value, *exceptions])
