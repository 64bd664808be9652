"""Two programs that read the same bytes in another way have other version numbers.

Nothing else keeps nodes apart that would drop each other's fields unseen, or a program from a
directory whose log it would read in another way than the one that wrote it.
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
from dynakv.node.messages.peer import PROTOCOL_VERSION, Header, PeerRequest, PeerResponse
from dynakv.storage.schema import FORMAT

# travels as bytes, and is on disk
LOGGED: Final = (RaftCommand, ConfChange, ReplacementMember, Layout)


def described(*types: object) -> str:
    """Return all that these types are made of: fields and members in order, with their types."""
    found: dict[type, str] = {}

    def look(one: object) -> None:
        for part in get_args(one):
            look(part)
        if not isinstance(one, type) or one in found:
            return
        if issubclass(one, Enum):
            found[one] = str([(member.name, member.value) for member in one])
        elif issubclass(one, Struct):
            hints = get_type_hints(one)
            fields = [(name, hints[name]) for name in one.__struct_fields__]
            text = f"{one.__struct_config__.tag} {fields}"
            found[one] = re.sub(r"[a-z_.]+\.(?=[A-Z])", "", text)  # without modules
            for hint in hints.values():
                look(hint)

    for one in types:
        look(one)
    return "\n".join(sorted(f"{one.__name__} {text}" for one, text in found.items()))


@pytest.mark.parametrize(
    ("number", "known", "types"),
    [
        ("PROTOCOL_VERSION", (3, "6d7b10d6c2e560a8"), (Header, PeerRequest, PeerResponse, *LOGGED)),
        ("FORMAT", (5, "e0bba0a5d6cea0a8"), (*LOGGED, GroupState, ClientSession)),
    ],
)
def test_who_changes_a_type_raises_the_number_that_tells(
    number: str, known: tuple[int, str], types: tuple[object, ...]
) -> None:
    now = {"PROTOCOL_VERSION": PROTOCOL_VERSION, "FORMAT": FORMAT}[number]
    before, digest = known
    found = xxh3_64_hexdigest(described(*types).encode())
    needed = max(now, before + (found != digest))
    assert (now, found) == known, f"raise {number} to {needed}, and note here {(needed, found)}"
