"""A consistent bucket prevents conflicts, and gives up availability in the minority to do so."""

import asyncio

import pytest

pytestmark = pytest.mark.core


async def test_consistent_bucket_has_exactly_one_winner(dynamo_cluster, http):
    """Five customers try to book the same seat at the same time, each through a different node."""
    bucket = await http.create_bucket("seats", consistent=True)
    seat = await http.find_key(bucket, replicas="n1,n3,n4")
    customers = {"n1": "Ann", "n2": "Bob", "n3": "Cy", "n4": "Dee", "n5": "Eve"}

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        bookings = await asyncio.gather(
            *(http.put(node, seat, customer) for node, customer in customers.items())
        )

    statuses = [booking.status for booking in bookings]
    assert statuses[:2] == [503, 503]  # the minority cannot decide
    assert sorted(statuses[2:]) == [204, 412, 412]  # the majority accepts one booking

    winner = list(customers.values())[statuses.index(204)]
    for node in dynamo_cluster.nodes:
        read = await http.get(node, seat)
        assert (read.status, read.text) == (200, winner)
