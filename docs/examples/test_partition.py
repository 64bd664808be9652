"""A test of application code during a network partition. Run it with pytest."""

import pytest

from dynakv import Client, RefusedError, UnknownOutcomeError
from dynakv.testing import Cluster


def book_seat(client: Client, seat: str, customer: str) -> str:
    """Book a seat for a customer. This is the application code that the test checks."""
    try:
        client.put_if_absent(f"seat:{seat}", customer)
        # An earlier attempt of this customer may have succeeded without an answer.
        owner = client.get(f"seat:{seat}")
    except (RefusedError, UnknownOutcomeError):
        return "try again"
    return "booked" if owner == customer.encode() else "taken"


@pytest.mark.dynakv(nodes=3)
def test_a_seat_is_sold_only_once_during_a_partition(dynakv_cluster: Cluster) -> None:
    minority = dynakv_cluster.client(via="n1", keyspace="strong", timeout=1)
    majority = dynakv_cluster.client(via="n2", keyspace="strong", timeout=30)

    dynakv_cluster.partition(["n1"], ["n2", "n3"])
    assert book_seat(minority, "12A", "alice") == "try again"
    assert book_seat(majority, "12A", "bob") == "booked"

    dynakv_cluster.heal()
    healed = dynakv_cluster.client(via="n1", keyspace="strong", timeout=30)
    assert book_seat(healed, "12A", "alice") == "taken"
    assert book_seat(healed, "12A", "bob") == "booked"
