"""Every command and option that the documentation shows must exist.

The tests search the fenced shell blocks and the indented blocks of the README, `docs/` and
`deploy/`. `test_tutorial.py` checks that commands print the documented output.
"""

import functools
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import redirect_stdout
from io import StringIO
from pathlib import Path, PurePath

import pytest
import typer

from dynakv.cli.admin.commands.main import app as admin
from dynakv.cli.common import terminal
from dynakv.cli.kv.main import app as cli
from dynakv.cli.server.main import app as server
from tests.docs.pages import ROOT, parse_blocks

APPS: dict[str, typer.Typer] = {"dynakv": server, "dynakv-admin": admin, "dynakv-cli": cli}
MODULES = {
    "dynakv": ("dynakv",),
    "dynakv.sim": ("python", "-m", "dynakv.sim"),
    "dynakv.sim.linearizability.checker": ("python", "-m", "dynakv.sim.linearizability.checker"),
    "loadtest": ("python", "-m", "loadtest"),
}
# Locust handles --help before it loads our locustfile, so its parser is called directly.
LOCUST = (
    "import loadtest.locustfile; from locust.argument_parser import get_parser; "
    "get_parser().print_help()"
)
SHELLS = ("sh", "bash", "shell")
BEFORE_COMMANDS = ("do", "then", "else", "until", "while", "if", "time", "!", "{", "timeout")
PAGES = sorted([ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("deploy/*.md")])
HELP_TIMEOUT_S = 60


def commands_of(script: str) -> Iterator[list[str]]:
    """Yield each DynaKV or Locust command in a shell script as a list of words."""
    for line in script.replace("\\\n", " ").splitlines():
        lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
        lexer.commenters = "#"
        lexer.whitespace_split = True  # Split only at whitespace and punctuation.
        try:
            words = list(lexer)
        except ValueError:  # Part of a multi-line quoted string, which contains no DynaKV command.
            continue
        simple: list[str] = []
        for word in [*words, ";"]:
            if set(word) <= set("();<>|&"):
                if word[0] in "<>" and simple and simple[-1].isdigit():
                    simple.pop()  # The descriptor number of a redirection such as `2> file`.
                if (command := _project_command(simple)) is not None:
                    yield command
                simple = []
            else:
                simple.append(word)


def _project_command(words: list[str]) -> list[str] | None:
    """Strip shell keywords and assignments from a command. Return None for other programs."""
    while words and (words[0] in BEFORE_COMMANDS or re.match(r"\w+=", words[0])):
        words = words[1:]
    name = PurePath(words[0]).name if words else ""
    if re.fullmatch(r"python[\d.]*", name) and words[1:2] == ["-m"]:
        if words[2].startswith("loadtest."):  # A benchmark that does not exist fails the test.
            return [f"python -m {words[2]}", *words[3:]]
        return [" ".join(MODULES[words[2]]), *words[3:]] if words[2] in MODULES else None
    return [name, *words[1:]] if name in (*APPS, "locust") else None


def documented_commands() -> list[tuple[str, list[str]]]:
    """Return (page, command) for every DynaKV or Locust command in the documentation."""
    found = []
    for page in PAGES:
        text = page.read_text()
        blocks = parse_blocks(text)
        fenced = "\n".join(block.text for block in blocks if block.language in SHELLS)
        indented = "\n".join(re.findall(r"^ {4,}(\S.*)$", _without_blocks(text), re.MULTILINE))
        name = str(page.relative_to(ROOT))
        found += [(name, command) for command in commands_of(f"{fenced}\n{indented}")]
    return found


def _without_blocks(text: str) -> str:
    return re.sub(r"^( *)```.*?^\1```$", "", text, flags=re.MULTILINE | re.DOTALL)


@functools.cache
def help_of(program: str, *path: str) -> str:
    """Return the --help text of a program or of one of its subcommands."""
    if program in APPS:
        printed = StringIO()
        with redirect_stdout(printed):
            code = terminal.exit_code(program, APPS[program], {}, [*path, "--help"])
        assert code == 0
        return printed.getvalue()
    words = ["-c", LOCUST] if program == "locust" else [*program.split()[1:], "--help"]
    done = subprocess.run(
        [sys.executable, *words],
        cwd=ROOT,
        capture_output=True,
        check=True,
        text=True,
        timeout=HELP_TIMEOUT_S,
    )
    return done.stdout


def find_error(command: list[str], help_: Callable[..., str] = help_of) -> str | None:
    """Describe the first unknown subcommand or option of a command. Return None if all exist."""
    program, *words = command
    path: list[str] = []
    text = help_(program)
    for before, word in zip(["", *words], words, strict=False):
        if takes_value(before, text):
            continue
        if word.startswith("-") and word != "-":
            option = word.partition("=")[0]
            if not re.search(rf"(?<![\w-]){re.escape(option)}(?![\w-])", text):
                return f"{' '.join([program, *path])} has no option {option}"
        elif names := _commands_in(text):
            if word not in names:
                return f"{' '.join([program, *path])} has no command {word}"
            path.append(word)
            text = help_(program, *path)
    return None


def takes_value(option: str, text: str) -> bool:
    """Return True if the help text shows a value placeholder one space after the option."""
    if not option.startswith("-") or "=" in option:
        return False
    return re.search(rf"(?<![\w-]){re.escape(option)}(, --[\w-]+)? [<\[A-Z]", text) is not None


def _commands_in(text: str) -> list[str]:
    listed = re.search(r"^Commands:\n((?:  .*\n?)+)", text, re.MULTILINE)
    return re.findall(r"^  (\S+)", listed[1], re.MULTILINE) if listed else []


@pytest.mark.parametrize(
    ("page", "command"),
    [pytest.param(*one, id=f"{one[0]}: {' '.join(one[1])}") for one in documented_commands()],
)
def test_a_documented_command_and_its_options_exist(page: str, command: list[str]) -> None:
    assert find_error(command) is None, page


def test_commands_are_found_in_fenced_and_indented_blocks() -> None:
    pages = {page for page, _ in documented_commands()}
    assert {"README.md", "docs/getting-started/tutorial.md", "docs/how-to/load.md"} <= pages
    programs = {command[0] for _, command in documented_commands()}
    assert {
        *APPS,
        "locust",
        "python -m loadtest",
        "python -m dynakv.sim",
    } <= programs


def test_commands_are_found_in_pipes_lists_and_continued_lines() -> None:
    script = (
        ". .venv/bin/activate && .venv/bin/dynakv demo # dynakv-cli\n"
        "A=1 dynakv-cli put \\\n  k v | head -n 1 || (dynakv-admin ring)\n"
        "while read k; do python3 -m dynakv.sim --seed 7 2> log & done\n"
        "python -m pip install locust; echo dynakv\n"
    )
    assert list(commands_of(script)) == [
        ["dynakv", "demo"],
        ["dynakv-cli", "put", "k", "v"],
        ["dynakv-admin", "ring"],
        ["python -m dynakv.sim", "--seed", "7"],
    ]


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("dynakv-cli put k v --tll 30s", "dynakv-cli put has no option --tll"),
        ("dynakv-cli put k v --keep", "dynakv-cli put has no option --keep"),
        ("dynakv-cli putt k v", "dynakv-cli has no command putt"),
        ("dynakv demo atach", "dynakv demo has no command atach"),
        ("dynakv demo attach --once", "dynakv demo attach has no option --once"),
        ("dynakv-cli batch - --format=csv", None),
        ("dynakv config show -o json", None),
        ("dynakv-admin ring -o json --groups", None),
        ("dynakv-admin ring --groups plann", "dynakv-admin ring has no command plann"),
    ],
)
def test_unknown_commands_and_options_are_detected(command: str, text: str | None) -> None:
    assert find_error(command.split()) == text


@pytest.mark.parametrize(
    "command",
    [" ".join(words) for _, words in documented_commands() if words[:2] == ["dynakv", "start"]],
)
def test_the_documented_start_flags_are_a_valid_configuration(command: str) -> None:
    for variable, value in (("$members", "n1=127.0.0.1:50151"), ("$data", "/tmp"), ("$i", "1")):
        command = command.replace(variable, value)
    words = command.split()
    assert "$" not in command, "add a value for this shell variable to the test"
    assert terminal.exit_code("dynakv", server, {}, ["config", "check", *words[2:]]) == 0


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_relative_links_point_to_existing_files(page: Path) -> None:
    text = _without_blocks(page.read_text())
    for target in re.findall(r"\]\(([^)#\s]+)[^)]*\)", text):
        if "://" not in target:
            assert (page.parent / target).exists(), target
