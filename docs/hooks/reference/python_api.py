"""The reference of the Python API, as a directive of mkdocstrings for each public name."""

import inspect
from collections.abc import Iterator

import dynakv
from docs.hooks.reference.text import require
from dynakv import testing


def generate() -> Iterator[str]:
    """Yield the names that `dynakv` and `dynakv.testing` export, grouped by kind."""
    sections: dict[str, list[str]] = {"Clients": [], "Results and other values": [], "Errors": []}
    for name in sorted(dynakv.__all__, key=lambda name: name.startswith("Async")):
        sections[_section_of(name)].append(f"dynakv.{name}")
    sections["Test clusters"] = [f"dynakv.testing.{name}" for name in testing.__all__]
    for title, names in sections.items():
        yield f"## {title}"
        yield from (f"::: {name}" for name in names)


def _section_of(name: str) -> str:
    value = getattr(dynakv, name)
    if inspect.isclass(value):
        require(value.__doc__, f"The class {name}")
        for method_name, method in inspect.getmembers(value, inspect.isfunction):
            if method.__module__.startswith("dynakv.") and not method_name.startswith("_"):
                require(inspect.getdoc(method), f"The method {name}.{method_name}")
        if issubclass(value, Exception):
            return "Errors"
    if name.endswith(("Client", "Credentials", "Keyspaces", "Pipeline", "Transaction")):
        return "Clients"
    return "Results and other values"
