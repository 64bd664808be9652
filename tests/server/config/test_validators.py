import pytest

from dynakv.server.config import validators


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
