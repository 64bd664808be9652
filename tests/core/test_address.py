"""Tests of parsing, formatting and classifying network addresses."""

import pytest

from dynakv.core import address
from dynakv.core.address import grpc_target


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("127.0.0.1:50051", ("127.0.0.1", 50051)),
        ("db-1.example.org:1", ("db-1.example.org", 1)),
        ("[::1]:65535", ("::1", 65535)),
        ("localhost:0", ("localhost", 0)),
    ],
)
def test_parsing_and_formatting_an_address_round_trips(text: str, parts: tuple[str, int]) -> None:
    assert address.parse_address(text) == parts
    assert address.format_address(*parts) == text


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("", "must be host:port"),
        ("localhost", "must be host:port"),
        (":1", "must be host:port"),
        ("http://a:1", "must be host:port without a scheme"),
        ("::1:5", "must have its IPv6 host in brackets"),
        ("a:65536", "must have a port between 0 and 65535, not '65536'"),
        ("a:-1", "must have a port between 0 and 65535, not '-1'"),
        ("a:٣", "must have a port between 0 and 65535"),
        ("a b:1", "must have a host name or IP address, not 'a b'"),
        ("a..b:1", "must have a host name or IP address"),
        ("a\0:1", "must have a host name or IP address"),
        pytest.param("a:" + "9" * 5_000, "must have a port between 0 and 65535", id="long-port"),
        ("[]:1", "must have a host name or IP address, not ''"),
        ("x" * 254 + ":1", "must have a host name or IP address"),
    ],
)
def test_a_malformed_address_is_rejected_with_a_reason(text: str, sentence: str) -> None:
    with pytest.raises(ValueError, match="must") as refusal:
        address.parse_address(text)
    assert str(refusal.value).startswith(sentence)


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "127.9.9.9", "::1"])
def test_loopback_hosts_are_recognised(host: str) -> None:
    assert address.is_loopback(host)


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "10.0.0.1", "n1", "localhost.example.org"])
def test_other_hosts_are_not_loopback(host: str) -> None:
    assert not address.is_loopback(host)


def test_a_host_is_never_the_scheme_of_a_grpc_target() -> None:
    assert grpc_target("unix:50051") == "dns:///unix:50051"
