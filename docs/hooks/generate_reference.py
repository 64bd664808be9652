"""An MkDocs hook that replaces each `<!-- generated: NAME -->` line with a generated reference.

The generators are in the package `reference`. They read the code itself, so the site cannot differ
from it. The build needs an editable installation, which puts the repository on Python's path.
"""

import re
from typing import Final

from docs.hooks.reference import (
    commands,
    configuration,
    error_codes,
    grpc_api,
    http_api,
    metrics,
    python_api,
    redis_api,
)

GENERATORS: Final = {
    "configuration": configuration.generate,
    "dynakv": lambda: commands.generate("dynakv"),
    "dynakv-admin": lambda: commands.generate("dynakv-admin"),
    "dynakv-cli": lambda: commands.generate("dynakv-cli"),
    "errors": error_codes.generate,
    "grpc": grpc_api.generate,
    "http": http_api.generate,
    "metrics": metrics.generate,
    "python": python_api.generate,
    "redis": redis_api.generate,
}
MARKER: Final = re.compile(r"^<!-- generated: ([\w-]+) -->$", re.MULTILINE)


def on_page_markdown(markdown: str, **_: object) -> str:
    """Return a page with its references filled in.

    Raises:
        MissingDescriptionError: The code has no description of a setting, an option or the like.
    """
    return MARKER.sub(lambda marker: "\n\n".join(GENERATORS[marker[1]]()), markdown)
