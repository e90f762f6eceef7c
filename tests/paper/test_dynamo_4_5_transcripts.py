"""Dynamo §4.5, get and put: the messages of five requests, with N = 3 and R = W = 2.

A, B and C are the primaries, and D and E are the stand-ins. In a batch, the coordinator uses
its own copy without a message, and that copy counts towards the quorum.
"""

import asyncio
from inspect import cleandoc

from tests.paper.cluster import on_cluster


async def assert_transcript(cluster, expected):
    await asyncio.sleep(0.1)  # replication and read repair continue after the response
    assert "\n".join(cluster.transcript) == cleandoc(expected)


async def read_context(cluster, key="k"):
    """Read a missing key outside the transcript, since the paper's put always has a context."""
    reply = await cluster.get("A", key)
    await asyncio.sleep(0.1)
    cluster.transcript.clear()
    return {"X-Riak-Vclock": reply.headers["x-dynamo-context"]}


@on_cluster
async def test_put_goes_to_three_replicas_and_waits_for_two(cluster):
    context = await read_context(cluster)
    cluster.delay("A", "C", 0.005)
    await cluster.put("A", "v", headers=context)
    expected = """
        client -> A  PUT k
        A -> B  write k
        A -> C  write k
        B -> A  stored
        A -> client  204
        C -> A  stored
    """
    await assert_transcript(cluster, expected)
    assert cluster.stored() == {"A": {"v"}, "B": {"v"}, "C": {"v"}}


@on_cluster
async def test_put_without_a_context_first_reads_the_clocks_of_two_replicas(cluster):
    cluster.delay("A", "C", 0.005)
    await cluster.put("A", "v")
    expected = """
        client -> A  PUT k
        A -> B  read clock of k
        B -> A  clock
        A -> B  write k
        A -> C  write k
        B -> A  stored
        A -> client  204
        C -> A  stored
    """
    await assert_transcript(cluster, expected)


@on_cluster
async def test_put_sends_a_hint_to_a_stand_in_while_a_primary_is_down(cluster):
    context = await read_context(cluster)
    await cluster.crash("C")
    cluster.delay("A", "D", 0.005)
    await cluster.put("A", "v", headers=context)
    expected = """
        client -> A  PUT k
        A -> B  write k
        A -> D  write k, hint for C
        B -> A  stored
        A -> client  204
        D -> A  stored
    """
    await assert_transcript(cluster, expected)
    assert cluster.stored() == {"A": {"v"}, "B": {"v"}}


@on_cluster
async def test_batch_continues_on_the_next_stand_in_after_a_second_failure(cluster):
    contexts = {key: await read_context(cluster, key) for key in "jk"}
    await cluster.crash("C")
    cluster.delay("A", "E", 0.005)
    cluster.world.loop.call_later(0.0002, cluster.world.crash, cluster.names["B"])
    await asyncio.gather(
        cluster.put("A", "v", "j", headers=contexts["j"], w=3),
        cluster.put("A", "v", "k", headers=contexts["k"], w=2),
    )
    expected = """
        client -> A  PUT j
        client -> A  PUT k
        A -> B  write j and k
        A -> D  write j and k, hint for C
        B -> A  failed
        A -> E  write j and k, hint for B
        D -> A  stored
        A -> client  204
        E -> A  stored
        A -> client  204
    """
    await assert_transcript(cluster, expected)


@on_cluster
async def test_get_asks_two_replicas_and_then_repairs_the_third(cluster):
    await cluster.store_only_on("AB", "v")
    cluster.delay("A", "C", 0.005)
    assert (await cluster.get("A")).body == b"v"
    # C's clock differs from the response, so A reads all replicas again and sends C the result.
    expected = """
        client -> A  GET k
        A -> B  read clock of k
        B -> A  clock
        A -> client  200
        A -> C  read clock of k
        C -> A  clock
        A -> B  read clock of k
        A -> C  read clock of k
        A -> A  read value of k
        A -> A  value
        B -> A  clock
        C -> A  clock
        A -> C  write k
        C -> A  stored
    """
    await assert_transcript(cluster, expected)
    assert cluster.stored() == {"A": {"v"}, "B": {"v"}, "C": {"v"}}
