"""The failures that depend on a node's copy of the layout, which includes the users and roles.

The copy is out of date if the node has missed a change. Such a node must not return a permanent
error for a new keyspace, user, password or grant, because another node would accept the request.
"""

import re
from collections.abc import Iterable
from typing import Final

from dynakv.errors import ErrorKind, Failure

# The reason that `unknown_keyspace` returns. The names of existing keyspaces contain no semicolon.
_UNKNOWN_KEYSPACE: Final = re.compile(r"(keyspace ['\"].* does not exist); there are: [^;]*")


def unknown_keyspace(name: str, known: Iterable[str]) -> Failure:
    """Return the failure for a keyspace that is not among the `known` names."""
    names = ", ".join(sorted(known))
    return Failure(ErrorKind.INVALID, f"keyspace {name!r:.140} does not exist; there are: {names}")


def without_keyspace_names(failure: Failure) -> Failure:
    """Remove the list of names from a result of `unknown_keyspace`. Keep other failures intact."""
    match = _UNKNOWN_KEYSPACE.fullmatch(failure.reason)
    return failure if match is None else Failure(failure.kind, match[1])


def retryable_if_outdated(failure: Failure, *, is_outdated: bool) -> Failure:
    """Return the form in which a client receives a permanent failure that the layout has caused.

    Args:
        failure: The failure according to this node's layout.
        is_outdated: True if the node may have missed a newer layout. The result is then retryable.
    """
    if not is_outdated:
        return failure
    return Failure(
        ErrorKind.UNAVAILABLE,
        "nothing was done: this node's copy of the cluster's keyspaces and users may be out of"
        f" date. Retry, or use another node. According to this copy, {failure.reason}",
    )
