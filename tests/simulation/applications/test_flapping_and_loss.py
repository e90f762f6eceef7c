"""Repeating faults and packet loss in the simulated cluster that a test gets."""

import asyncio
import time

import pytest

from dynamo import DynamoError
from tests.applications.running import passes

pytestmark = pytest.mark.slow

NODES = ("n1", "n2", "n3")


def test_fault_repeats_until_its_block_exits_and_each_occurrence_is_recorded():
    async def test(cluster):
        async with cluster.cut("n1", "n2", every_s=3, lasts_s=1):
            await asyncio.sleep(7.5)
        await asyncio.sleep(6)

    spans = passes(test, nodes=NODES).spans
    first_s = spans[0].from_s
    times_s = [round(at_s - first_s, 1) for span in spans for at_s in (span.from_s, span.until_s)]
    assert times_s == [0, 1, 3, 4, 6, 7]
    assert {str(span.fault) for span in spans} == {"cut n1 n2"}


def test_repeatedly_killed_node_serves_between_occurrences_and_after_start():
    answers = []

    async def test(cluster):
        await cluster.kill("n1", every_s=8, lasts_s=2)
        began_s = time.monotonic()
        for at_s in (1, 7, 9, 17):
            await asyncio.sleep(began_s + at_s - time.monotonic())
            async with cluster.client("n1") as client:
                try:
                    await client.ping()
                    answers.append(True)
                except DynamoError:
                    answers.append(False)
            if at_s == 9:
                await cluster.start()

    passes(test, nodes=NODES)
    assert answers == [False, True, False, True]


def test_packet_loss_stalls_some_writes_reproducibly_until_healed():
    stalled_counts = []

    async def count_stalled_writes(bucket):
        stalled = 0
        for number in range(40):
            sent_s = time.monotonic()
            await bucket.put(f"k{number}", b"v", w=3)
            stalled += time.monotonic() - sent_s >= 0.2
        return stalled

    async def test(cluster):
        async with cluster.client("n1") as client:
            async with cluster.lose_packets("n1", percent=5):
                stalled_counts.append(await count_stalled_writes(client.bucket("lossy")))
            await asyncio.sleep(2)
            assert await count_stalled_writes(client.bucket("healed")) == 0

    assert passes(test, nodes=NODES).digest == passes(test, nodes=NODES).digest
    assert 1 <= stalled_counts[0] == stalled_counts[1] < 20
