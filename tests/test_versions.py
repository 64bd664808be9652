"""Check that a change of a stored or transmitted type also raises the matching version number.

The version numbers are all that keeps a node from silently misreading the messages or the data
directory of another version.
"""

import re
from enum import Enum
from typing import Final, get_args, get_type_hints

import pytest
from msgspec import Struct
from xxhash import xxh3_64_hexdigest

from dynakv.core.raft.confchange import ConfChange
from dynakv.core.statemachine.commands import RaftCommand
from dynakv.core.statemachine.schema import GroupState, ReplacementMember
from dynakv.core.statemachine.sessions import ClientSession
from dynakv.core.topology.layout import Layout
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.node.messages.peer import Header, PeerRequest, PeerResponse
from dynakv.storage.sqlite.schema import FORMAT

# These types are both sent to peers and stored on disk.
LOGGED: Final = (RaftCommand, ConfChange, ReplacementMember, Layout)


def describe(*types: object) -> str:
    """Describe the fields and enum members of these types, and of all types that they contain."""
    found: dict[type, str] = {}

    def visit(type_: object) -> None:
        for part in get_args(type_):
            visit(part)
        if not isinstance(type_, type) or type_ in found:
            return
        if issubclass(type_, Enum):
            found[type_] = str([(member.name, member.value) for member in type_])
        elif issubclass(type_, Struct):
            hints = get_type_hints(type_)
            fields = [(name, hints[name]) for name in type_.__struct_fields__]
            text = f"{type_.__struct_config__.tag} {fields}"
            found[type_] = re.sub(r"[a-z_.]+\.(?=[A-Z])", "", text)  # Drop module paths.
            for hint in hints.values():
                visit(hint)

    for type_ in types:
        visit(type_)
    return "\n".join(sorted(f"{type_.__name__} {text}" for type_, text in found.items()))


@pytest.mark.parametrize(
    ("number", "known", "types"),
    [
        ("PROTOCOL_VERSION", (8, "22da310841277822"), (Header, PeerRequest, PeerResponse, *LOGGED)),
        ("FORMAT", (9, "b0d5003e9689419a"), (*LOGGED, GroupState, ClientSession)),
    ],
)
def test_a_changed_type_needs_a_new_version_number(
    number: str, known: tuple[int, str], types: tuple[object, ...]
) -> None:
    now = {"PROTOCOL_VERSION": PROTOCOL_VERSION, "FORMAT": FORMAT}[number]
    before, digest = known
    found = xxh3_64_hexdigest(describe(*types).encode())
    needed = max(now, before + (found != digest))
    assert (now, found) == known, f"raise {number} to {needed}, and record here {(needed, found)}"
