import pytest

from dynakv.cli.demo import commands
from dynakv.errors import UsageError

NODES = ["n1", "n2", "n3"]


@pytest.mark.parametrize(
    ("line", "command"),
    [
        ("help", commands.Help()),
        ("?", commands.Help()),
        (" STATUS ", commands.Status()),
        ("st", commands.Status()),
        ("kil 2", commands.Kill(["n2"])),
        ("exit", commands.Quit()),
        ("kill 2", commands.Kill(["n2"])),
        ("kill n2,3", commands.Kill(["n2", "n3"])),
        ("restart N1 n1", commands.Restart(["n1"])),
        ("pause 1", commands.Pause(["n1"])),
        ("resume 1", commands.Resume(["n1"])),
        ("partition n1 | n2,n3", commands.Partition([["n1"], ["n2", "n3"]])),
        ("partition 1|2|3", commands.Partition([["n1"], ["n2"], ["n3"]])),
        ("partition 2", commands.Partition([["n2"], ["n1", "n3"]])),
        ("partition n1 > 2 3", commands.Partition([["n1"], ["n2", "n3"]], one_way=True)),
        ("heal", commands.Heal()),
        ("add", commands.Add()),
        ("remove 2", commands.Remove(["n2"])),
        ("slow 3 250", commands.Slow("n3", 250)),
        ("slow 3 0ms", commands.Slow("n3", 0)),
        ("put k v", commands.Put(b"k", b"v")),
        ('put "a key" "two words" via 2', commands.Put(b"a key", b"two words", "n2")),
        ("put k ''", commands.Put(b"k", b"")),
        ("put \udcff v", commands.Put(b"\xff", b"v")),
        ("get via", commands.Get(b"via")),
        ("get k via n3", commands.Get(b"k", "n3")),
        ("", None),
        ("  \t", None),
        ("# a remark", None),
    ],
)
def test_a_valid_line_is_parsed(line: str, command: commands.Command | None) -> None:
    assert commands.parse_command(line, NODES) == command


@pytest.mark.parametrize(
    ("line", "complaint"),
    [
        ("klil 2", "no such command: 'klil'; did you mean 'kill'?"),
        ("xyzzy", "no such command: 'xyzzy'; type 'help' for a list"),
        ("re 1", "'re' is ambiguous: it could be restart or resume or remove"),
        ("kill", "kill needs a node; the nodes are n1, n2, n3"),
        ("kill 4", "unknown node '4'; the nodes are n1, n2, n3"),
        ("kill n", "unknown node 'n'; the nodes are n1, n2, n3"),
        ("status now", "status takes no arguments, but got 'now'"),
        ("partition", "partition takes two sides: n1 | n2,n3 (both ways) or n1 > n2 (one way)"),
        ("partition 1 |", "partition takes two sides: n1 | n2,n3 (both ways) or n1 > n2 (one way)"),
        ("partition 1,2,3", "partition takes two sides: n1 | n2,n3 (both ways) or n1 > n2"),
        ("partition 1>2>3", "partition takes two sides: n1 | n2,n3 (both ways) or n1 > n2"),
        ("partition 1 | 2 > 3", "partition is either A|B (both ways) or A > B (one way), not both"),
        ("partition 1,2 | 2", "partition: n2 cannot be on both sides"),
        ("slow 1", "slow takes a node and milliseconds, such as: slow n2 200"),
        ("slow 1 -5", "slow: '-5' must be 0 to 60000 milliseconds"),
        ("slow 1 60001", "slow: '60001' must be 0 to 60000 milliseconds"),
        ("slow 1 ²", "slow: '²' must be 0 to 60000 milliseconds"),
        ("put k", 'put takes a key and a value; quote text that has spaces: put k "two words"'),
        ("put k two words", "put takes a key and a value; quote text that has spaces"),
        ("put '' v", "the key has 0 bytes, but must have 1 to 4096"),
        ("put " + 4097 * "k" + " v", "the key has 4097 bytes, but must have 1 to 4096"),
        ('get "k', "no closing quotation: '\"k'"),
        ("get", "get takes one key; quote a key that has spaces"),
        ("get via via via", "unknown node 'via'; the nodes are n1, n2, n3"),
        ("get k via 9", "unknown node '9'; the nodes are n1, n2, n3"),
        ("put k " + 70_000 * "v", "the line is too long: a command has at most 65536 bytes"),
    ],
)
def test_an_invalid_line_gives_a_one_line_error(line: str, complaint: str) -> None:
    with pytest.raises(UsageError) as refusal:
        commands.parse_command(line, NODES)
    assert str(refusal.value).startswith(complaint)
    assert "\n" not in str(refusal.value)


def test_the_help_names_every_command() -> None:
    assert [verb for verb in commands.VERBS if verb not in commands.HELP] == []
