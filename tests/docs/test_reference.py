"""The generated references list everything that the code has, each with a description.

A generator raises `MissingDescriptionError` if a description is missing in the code.
"""

import functools
import re
from collections.abc import Iterator
from typing import Any

import pytest
from pydantic import BaseModel
from typer.main import get_command

import dynakv
from docs.hooks.generate_reference import GENERATORS, MARKER, on_page_markdown
from docs.hooks.reference import commands, text
from dynakv.api.grpc.access.permissions import PERMISSIONS
from dynakv.api.http.permissions import ROUTE_PERMISSIONS
from dynakv.api.redis.commands.table import CATALOG
from dynakv.errors import ErrorKind
from dynakv.server.config.schema import KeyspaceEntry, MemberEntry, ServerConfig
from tests.docs.pages import ROOT

pytestmark = pytest.mark.slow


@functools.cache
def page(name: str) -> str:
    return on_page_markdown((ROOT / f"docs/reference/{name}.md").read_text())


def first_cells(name: str) -> set[str]:
    return set(re.findall(r"^\| `([^`]+)`", page(name), re.MULTILINE))


@pytest.mark.parametrize("name", GENERATORS)
def test_each_reference_has_a_page_that_names_no_source_file(name: str) -> None:
    assert MARKER.findall((ROOT / f"docs/reference/{name}.md").read_text()) == [name]
    assert not re.findall(r".*\b[\w/]+\.(?:py|md)\b(?![#)]).*", page(name))


def test_every_setting_is_listed() -> None:
    def names(model: type[BaseModel], prefix: str) -> Iterator[str]:
        for name, field in model.model_fields.items():
            if isinstance(field.default, BaseModel):
                yield from names(type(field.default), f"{name}.")
            elif prefix + name != "keyspaces":
                yield prefix + name

    assert first_cells("configuration") == {
        *names(ServerConfig, ""),
        *names(KeyspaceEntry, "keyspaces."),
        *names(MemberEntry, "cluster.members."),
    }
    assert re.search(r"`repair.sessions` \| `2` \|.* 1 to 64 \|", page("configuration"))


@pytest.mark.parametrize("program", commands.APPS)
def test_every_command_and_option_is_listed(program: str) -> None:
    introduction, *sections = re.split(r"^##+ ", page(program), flags=re.MULTILINE)
    by_title = {section.partition("\n")[0]: section for section in sections}

    def check(group: Any, path: str) -> None:
        for name, command in getattr(group, "commands", {}).items():
            if not command.hidden:
                shown = introduction + by_title.pop(path + name)
                options = [o for p in command.params if not p.hidden for o in p.opts if o[0] == "-"]
                assert not [option for option in options if f"`{option}" not in shown]
                check(command, f"{path}{name} ")

    check(get_command(commands.APPS[program]), "")
    assert not by_title


def test_every_grpc_method_is_listed() -> None:
    for service, methods in PERMISSIONS.items():
        if service.startswith("dynakv."):
            assert set(methods) <= first_cells("grpc")
    assert "| `key` | 1 | bytes | 1 to 4,096 bytes. |" in page("grpc")


def test_every_http_route_is_listed() -> None:
    assert not [route for route in ROUTE_PERMISSIONS if f"`{route}`" not in page("http")]


def test_every_redis_command_is_listed() -> None:
    assert first_cells("redis") == set(CATALOG)


def test_every_public_python_name_is_listed() -> None:
    assert not [name for name in dynakv.__all__ if f"::: dynakv.{name}\n" not in page("python")]


def test_every_error_code_is_listed() -> None:
    assert {kind.name for kind in ErrorKind} <= first_cells("errors")


def test_every_metric_in_the_alert_rules_and_the_guide_is_listed() -> None:
    for path in ("deploy/monitoring/alerts.yml", "docs/operations/monitoring.md"):
        used = re.findall(r"\b(dynakv_\w+?)(?:_bucket|_count|_sum)?\b", (ROOT / path).read_text())
        assert set(used) <= first_cells("metrics")
    assert "| `dynakv_repair_age_seconds` | gauge | `keyspace`, `peer` | Time " in page("metrics")


class Example:
    # The first line,
    # and the second.
    above: int = 1
    behind: str = "#"  # One line.
    neither = 3


def test_a_missing_description_is_an_error() -> None:
    comments = {name: line.strip() for name, line in text.attribute_comments(Example).items()}
    assert comments == {
        "above": "The first line, and the second.",
        "behind": "One line.",
        "neither": "",
    }
    with pytest.raises(text.MissingDescriptionError):
        text.require(comments["neither"], "The setting")


def test_help_texts_are_not_interpreted_as_markdown() -> None:
    assert text.inline("a|b *\n[x] <id> `<id>|*`") == r"a\|b \* \[x] &lt;id> `<id>|*`"
