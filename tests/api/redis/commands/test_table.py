"""Tests of the command table."""

import pytest

from dynakv import limits
from dynakv.api.redis.commands import table
from dynakv.api.redis.protocol.command import CommandKind
from dynakv.node.messages.client import ExecuteRequest
from tests.support.redis import Client, Harness
from tests.support.redis_raft import RaftHarness


def test_no_command_is_both_supported_and_unsupported() -> None:
    refused = {name for names in table.UNSUPPORTED.values() for name in names.split()}
    assert not refused & set(table.CATALOG)


def test_each_command_has_the_handler_that_its_kind_requires() -> None:
    for command in table.CATALOG.values():
        assert command.local is not None or command.start is not None
        assert (command.kind is CommandKind.LOCAL) is (command.start is None), command.name
        assert bool(command.first_key) is bool(command.key_step), command.name


@pytest.mark.parametrize("name", [*table.CATALOG])
def test_the_connection_survives_any_number_of_arguments(client: Client, name: str) -> None:
    if name == "QUIT":
        return
    for count in range(7):
        for word in (b"1", b"\xff\x00", b""):
            client.call([name.encode(), *[word] * count])
            client.call("RESET")


@pytest.mark.parametrize("harness_type", [Harness, RaftHarness])
@pytest.mark.parametrize(
    "name", [name for name, command in table.CATALOG.items() if command.first_key]
)
def test_an_invalid_key_never_sends_an_empty_batch(harness_type: type[Harness], name: str) -> None:
    """The node treats a request without keys as a broken invariant and exits."""
    harness = harness_type()
    client = harness.client()
    for key in (b"", b"k" * (limits.api.KEY_BYTES_MAX + 1)):
        for count in range(4):
            client.call([name.encode(), key, *[b"1"] * count])
            client.call([name.encode(), b"k", key, *[b"1"] * count])
    for message in harness.take_requests():
        assert message.batches if isinstance(message, ExecuteRequest) else message.keys
