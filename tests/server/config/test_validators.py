import pytest

from dynakv.errors import UsageError
from dynakv.server.config import validators
from dynakv.server.config.load import load


def test_an_item_without_an_equals_sign_is_the_zone_of_the_preceding_member() -> None:
    assert validators.parse_member_list("a=h:1,west, b=h:2,") == ["a=h:1,west", "b=h:2"]


def test_a_member_list_may_be_json() -> None:
    assert validators.parse_member_list(' ["a=h:1"]') == ["a=h:1"]


def test_the_zone_of_a_member_is_optional() -> None:
    assert validators.parse_member("a=h:1") == {"id": "a", "address": "h:1"}
    assert validators.parse_member("a=h:1, west") == {"id": "a", "address": "h:1", "zone": "west"}


@pytest.mark.parametrize("groups", [1, 2, 256, 4096])
def test_a_power_of_two_is_a_valid_number_of_groups(groups: int) -> None:
    assert validators.check_groups(groups) == groups


@pytest.mark.parametrize("groups", [-2, 0, 3, 8192, 2**63])
def test_other_numbers_of_groups_are_refused(groups: int) -> None:
    with pytest.raises(ValueError, match="must be a power of two between 1 and 4096"):
        validators.check_groups(groups)


@pytest.mark.parametrize("text", ["a b", "a,b", "a=b", "a\nb", "é" * 33])
def test_a_zone_that_cannot_be_written_in_a_member_list_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="must"):
        validators.check_zone(text)


@pytest.mark.parametrize("text", ["", ".a", "-a", "a b", "ä", "a" * 65])
def test_an_id_that_is_unsuitable_for_file_names_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"must (be at most|contain only)"):
        validators.check_node_id(text)


def test_an_address_is_normalized() -> None:
    assert validators.normalize_address("[::1]:0050") == "[::1]:50"


@pytest.mark.parametrize(
    ("text", "items"),
    [
        ("[::1]:1", ["[::1]:1"]),
        (" [fd00::1]:1, h:2,[1::]:3", ["[fd00::1]:1", "h:2", "[1::]:3"]),
        ('[ "[::1]:1" ]', ["[::1]:1"]),
        ("[ ]", []),
    ],
)
def test_an_ipv6_address_is_not_taken_for_json(text: str, items: list[str]) -> None:
    assert validators.parse_address_list(text) == items
    assert validators.parse_member_list(text.partition(",")[0]) == items[:1]


@pytest.mark.parametrize(
    ("text", "rule"),
    [("[::1]", "a port after"), ("[host]:1", "an IPv6 address"), ("::1:1", "in brackets")],
)
def test_a_malformed_ipv6_address_is_explained(text: str, rule: str) -> None:
    with pytest.raises(ValueError, match=rule):
        validators.normalize_address(text)


@pytest.mark.parametrize("name", ["tracing.endpoint", "auth.jwks_url", "cluster.join", "typo.url"])
@pytest.mark.parametrize(
    "url",
    [
        "http://h/p?token=SECRET",
        "http://h#SECRET",
        "http://u:SECRET@h/",
        "http://u:SECRET/ x@h/",
        "http://u:SECRET?x@h/",
        "http://h/?mail=a@b&token=SECRET",
        "http://u:[SECRET]@h/",
        "u:SECRET@h",
        "h:1?SECRET",
    ],
)
def test_an_error_shows_neither_the_password_nor_the_query_of_a_url(name: str, url: str) -> None:
    with pytest.raises(UsageError) as caught:
        load(flags={name: url, "node.id": "not valid"})
    assert "SECRET" not in str(caught.value)


def test_an_invalid_value_may_contain_braces() -> None:
    with pytest.raises(UsageError, match="must have a port"):
        load(flags={"listen.client": "h:{port}"})
