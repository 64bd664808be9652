"""The parser for the demo prompt's commands. `cli/demo/control.py` executes them.

A node is written as `n2` or `2`, and a list of nodes as `n1,n2` or `n1 n2`. Every error message is
one line that shows the correct usage.
"""

import difflib
import os
import shlex
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from msgspec import Struct

from dynakv import limits
from dynakv.errors import UsageError
from dynakv.testing.network import DELAY_MS_MAX

LINE_BYTES_MAX: Final = 64 << 10  # Limit for one command. Use dynakv-cli for larger values.


class Help(Struct, frozen=True):
    """Show the commands."""


class Quit(Struct, frozen=True):
    """Leave the prompt."""


class Status(Struct, frozen=True):
    """Show each node's process state and its view of the other nodes."""


class Ring(Struct, frozen=True):
    """Show how the data is distributed over the nodes."""


class Leaders(Struct, frozen=True):
    """Show the leaders of the Raft groups."""


class Kill(Struct, frozen=True):
    """Kill nodes with SIGKILL."""

    nodes: list[str]


class Restart(Struct, frozen=True):
    """Start nodes with their existing data, after stopping those that are running."""

    nodes: list[str]


class Pause(Struct, frozen=True):
    """Suspend nodes with SIGSTOP."""

    nodes: list[str]


class Resume(Struct, frozen=True):
    """Continue suspended nodes with SIGCONT."""

    nodes: list[str]


class Add(Struct, frozen=True):
    """Add a new node to the cluster."""


class Remove(Struct, frozen=True):
    """Remove nodes from the cluster permanently."""

    nodes: list[str]


class Partition(Struct, frozen=True):
    """Block traffic between groups of nodes (`sides`).

    With `one_way`, only the traffic from the first group to the second is blocked.
    """

    sides: list[list[str]]
    one_way: bool = False


class Heal(Struct, frozen=True):
    """Undo all partitions and delays."""


class Slow(Struct, frozen=True):
    """Delay all traffic between one node and its peers."""

    node: str
    delay_ms: int


class Put(Struct, frozen=True):
    """Write a key through the node `via`, or through any running node if that is None."""

    key: bytes
    value: bytes
    via: str | None = None


class Get(Struct, frozen=True):
    """Read a key through the node `via`, or through any running node if that is None."""

    key: bytes
    via: str | None = None


Command: TypeAlias = (
    Help
    | Quit
    | Status
    | Ring
    | Leaders
    | Kill
    | Restart
    | Pause
    | Resume
    | Add
    | Remove
    | Partition
    | Heal
    | Slow
    | Put
    | Get
)

HELP: Final = f"""\
  put KEY VALUE [via N]   write a key at quorum, through node N or any running node
  get KEY [via N]         read a key at quorum
  status                  show each node's state and which nodes it sees as up
  ring                    show how the data is distributed over the nodes
  leaders                 show the leaders of the Raft groups (for Raft keyspaces)
  kill N                  crash a node (SIGKILL)
  restart N               start a node again, stopping it first if needed
  pause N, resume N       freeze a node (SIGSTOP), or let it continue (SIGCONT)
  add                     add a node to the cluster and move its share of the data to it
  remove N                remove a running or dead node permanently; the others take over
  partition n1 | n2,n3    block all traffic between the sides; other nodes are not affected
  partition n1            isolate a node from all others
  partition n1 > n2       block only the traffic from n1 to n2
  slow N MS               delay a node's traffic by MS milliseconds (0 to {DELAY_MS_MAX})
  heal                    undo all partitions and delays
  help, quit              show this text, or leave the prompt
Write a node as n1 or 1. kill, restart, pause, resume and remove accept several nodes.
Partitions accumulate until you run heal. Commands can be abbreviated (st, par)."""


def parse_command(line: str, nodes: Sequence[str]) -> Command | None:
    """Parse one line into a command. Return None for a blank line or a comment.

    Raises:
        UsageError: The line is not a valid command, or names a node that is not in `nodes`.
    """
    if len(os.fsencode(line)) > LINE_BYTES_MAX:
        raise UsageError(f"the line is too long: a command has at most {LINE_BYTES_MAX} bytes")
    verb, _, rest = line.strip().partition(" ")
    if not verb or verb.startswith("#"):
        return None
    verb = _ALIASES.get(verb.lower(), verb.lower())
    matches = [name for name in VERBS if name.startswith(verb)]
    parser = _PARSERS.get(matches[0] if len(matches) == 1 else verb)
    if parser is None and len(matches) > 1:
        raise UsageError(f"{verb!r} is ambiguous: it could be {' or '.join(matches)}")
    if parser is None:
        close = difflib.get_close_matches(verb, VERBS, n=1)
        hint = f"did you mean {close[0]!r}?" if close else "type 'help' for a list"
        raise UsageError(f"no such command: {verb!r:.40}; {hint}")
    return parser(rest, nodes)


def _no_arguments_parser(make: Callable[[], Command]) -> Callable[[str, Sequence[str]], Command]:
    def parser(rest: str, nodes: Sequence[str]) -> Command:
        del nodes
        if rest.strip():
            raise UsageError(
                f"{make.__name__.lower()} takes no arguments, but got {rest.strip()!r}"
            )
        return make()

    return parser


def _node_list_parser(
    make: Callable[[list[str]], Command],
) -> Callable[[str, Sequence[str]], Command]:
    def parser(rest: str, nodes: Sequence[str]) -> Command:
        names = _parse_nodes(rest, nodes)
        if not names:
            raise UsageError(
                f"{make.__name__.lower()} needs a node; the nodes are {', '.join(nodes)}"
            )
        return make(names)

    return parser


def _parse_partition(rest: str, nodes: Sequence[str]) -> Command:
    one_way = ">" in rest
    if one_way and "|" in rest:
        raise UsageError("partition is either A|B (both ways) or A > B (one way), not both")
    sides = [_parse_nodes(side, nodes) for side in rest.split(">" if one_way else "|")]
    if len(sides) == 1 and sides[0]:
        sides.append([n for n in nodes if n not in sides[0]])
    if len(sides) < 2 or not all(sides) or (one_way and len(sides) != 2):
        raise UsageError("partition takes two sides: n1 | n2,n3 (both ways) or n1 > n2 (one way)")
    named = [name for side in sides for name in side]
    duplicate = next((name for name in named if named.count(name) > 1), None)
    if duplicate is not None:
        raise UsageError(f"partition: {duplicate} cannot be on both sides")
    return Partition(sides, one_way)


def _parse_slow(rest: str, nodes: Sequence[str]) -> Command:
    words = rest.split()
    if len(words) != 2:
        raise UsageError("slow takes a node and milliseconds, such as: slow n2 200")
    text = words[1].lower().removesuffix("ms")
    if not (text.isascii() and text.isdigit() and len(text) < 10 and int(text) <= DELAY_MS_MAX):
        raise UsageError(f"slow: {words[1]!r:.40} must be 0 to {DELAY_MS_MAX} milliseconds")
    return Slow(_parse_node(words[0], nodes), int(text))


def _parse_put(rest: str, nodes: Sequence[str]) -> Command:
    words, via = _split_via(rest, nodes, 2)
    if len(words) != 2:
        raise UsageError(
            'put takes a key and a value; quote text that has spaces: put k "two words"'
        )
    value = os.fsencode(words[1])
    return Put(_parse_key(words[0]), value, via)


def _parse_get(rest: str, nodes: Sequence[str]) -> Command:
    words, via = _split_via(rest, nodes, 1)
    if len(words) != 1:
        raise UsageError('get takes one key; quote a key that has spaces: get "two words"')
    return Get(_parse_key(words[0]), via)


def _split_via(rest: str, nodes: Sequence[str], count: int) -> tuple[list[str], str | None]:
    """Split the arguments, and extract the node if `via N` follows the first `count` words."""
    try:
        words = shlex.split(rest)
    except ValueError as error:
        raise UsageError(f"{str(error).lower()}: {rest.strip()!r:.60}") from None
    if len(words) == count + 2 and words[count] == "via":
        return words[:count], _parse_node(words[count + 1], nodes)
    return words, None


def _parse_key(text: str) -> bytes:
    key = os.fsencode(text)
    if not 1 <= len(key) <= limits.api.KEY_BYTES_MAX:
        raise UsageError(
            f"the key has {len(key)} bytes, but must have 1 to {limits.api.KEY_BYTES_MAX}"
        )
    return key


def _parse_nodes(text: str, nodes: Sequence[str]) -> list[str]:
    """Parse a list of nodes, keeping their order and removing duplicates."""
    return list(dict.fromkeys(_parse_node(word, nodes) for word in text.replace(",", " ").split()))


def _parse_node(word: str, nodes: Sequence[str]) -> str:
    for name in (word.lower(), f"n{word}"):
        if name in nodes:
            return name
    raise UsageError(f"unknown node {word!r:.40}; the nodes are {', '.join(nodes)}")


_PARSERS: Final[dict[str, Callable[[str, Sequence[str]], Command]]] = {
    "help": _no_arguments_parser(Help),
    "status": _no_arguments_parser(Status),
    "ring": _no_arguments_parser(Ring),
    "leaders": _no_arguments_parser(Leaders),
    "kill": _node_list_parser(Kill),
    "restart": _node_list_parser(Restart),
    "pause": _node_list_parser(Pause),
    "resume": _node_list_parser(Resume),
    "add": _no_arguments_parser(Add),
    "remove": _node_list_parser(Remove),
    "partition": _parse_partition,
    "heal": _no_arguments_parser(Heal),
    "slow": _parse_slow,
    "put": _parse_put,
    "get": _parse_get,
    "quit": _no_arguments_parser(Quit),
}
_ALIASES: Final = {"?": "help", "exit": "quit"}
VERBS: Final = tuple(_PARSERS)
