"""A range of grouped keys survives the partition that fails a range of ordinary keys.

Ann and Bob chat in one room, from different sides of the partition. Ordinary keys are spread over
all nodes, so a range needs most of the cluster. The keys of a group share three replicas.
"""

import pytest

from dynamo import TEXT, PartialResultWarning, QuorumError
from tests.chaos.support.waiting import wait_until

SIDES = ("n1,n2", "n3,n4,n5")


async def find_room(http, name, *, replicas, **properties):
    """Create a bucket type, and return the key prefix of a room."""
    bucket = await http.create_bucket(name, **properties)
    key = await http.find_key(bucket, replicas=replicas)
    return key.rpartition("/")[2] + ":"


async def messages(chat, room):
    return [found.value async for _, found in chat.range(prefix=room)]


async def test_ungrouped_range_fails_on_both_sides(dynamo_cluster, http):
    room = await find_room(http, "spread", replicas="n1,n3,n4")
    async with dynamo_cluster.split(*SIDES, how="refuse"):
        for node in ("n1", "n3"):
            async with dynamo_cluster.client(node) as client:
                chat = client.bucket("spread", bucket_type="spread", codec=TEXT)
                await chat.put(room + node, "anyone there?")
                with pytest.raises(QuorumError):
                    await messages(chat, room)


async def test_grouped_range_works_on_both_sides(dynamo_cluster, http):
    room = await find_room(http, "rooms", replicas="n1,n3,n4", group_separator=":")
    async with dynamo_cluster.client("n1") as minority, dynamo_cluster.client("n3") as majority:
        ann = minority.bucket("rooms", bucket_type="rooms", codec=TEXT)
        bob = majority.bucket("rooms", bucket_type="rooms", codec=TEXT)
        await ann.put(room + "1", "hello", w="all")

        async with dynamo_cluster.split(*SIDES, how="refuse"):
            await ann.put(room + "2", "from Ann")
            await bob.put(room + "3", "from Bob")
            assert await messages(ann, room) == ["hello", "from Ann"]
            assert await messages(bob, room) == ["hello", "from Bob"]

        await wait_until(lambda: messages(ann, room), equals=["hello", "from Ann", "from Bob"])


async def test_side_without_a_primary_warns_that_it_lacks_the_history(dynamo_cluster, http):
    room = await find_room(http, "far", replicas="n3,n4,n5", group_separator=":")
    async with dynamo_cluster.client("n1") as minority:
        ann = minority.bucket("far", bucket_type="far", codec=TEXT)
        await ann.put(room + "1", "hello", w="all")

        async with dynamo_cluster.split(*SIDES, how="refuse"):
            # The stand-ins hold only the messages that were written during the partition.
            assert (
                await http.put("n1", f"/types/far/buckets/far/keys/{room}2", "hi")
            ).status == 204
            with pytest.warns(PartialResultWarning):
                assert await messages(ann, room) == ["hi"]
            with pytest.warns(PartialResultWarning):
                assert await ann.count_keys(prefix=room) == 1
            with pytest.warns(PartialResultWarning):
                assert [key async for key in ann.list_keys(prefix=room)] == [room + "2"]
