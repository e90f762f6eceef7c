"""The client sends deadlines, and resends the writes that a node rejects as too old."""

import asyncio

import pytest
import time_machine

from dynamo import Client
from dynamo.api.freezes import FreezeGuard
from dynamo.client.errors import Unavailable
from dynamo.client.network.deadlines import UNVERIFIED_BYTES_MAX, WriteDeadlines
from tests.support.http_client import serving
from tests.unit.client.scripted import STORED, node, says, shows
from tests.unit.http.nodes import STARTED_AT_MS, running

URL = "http://n1"
FROZEN = str(FreezeGuard(lambda: 0, lambda: 0, limit_s=10).reject_write()).encode()


def rejects_as_late(**headers):
    return says(503, X_Dynamo_Error="deadline-passed", X_Dynamo_Definite="true", **headers)


def deadlines_sent(server):
    return ["X-Dynamo-Deadline" in request.headers for request in server.requests]


def test_estimate_follows_the_wall_clock_and_then_the_best_response():
    deadlines = WriteDeadlines(now_s=lambda: 10, wall_s=lambda: 100)
    assert deadlines.deadline_ms(12) == 102_000
    for clock, sent_s, expected_ms in [
        ("invalid", 9, 102_000),
        ("50000", 9, 52_000),
        ("47000", 5, 52_000),  # a delayed response
        ("47000", 9, 49_000),  # the cluster time was set back
        ("60000", 9, 62_000),
    ]:
        deadlines.record_response({"x-dynamo-clock": clock}, sent_s)
        assert deadlines.deadline_ms(12) == expected_ms


def test_large_upload_needs_the_time_at_first_and_after_a_suspension():
    wall_s = 100
    deadlines = WriteDeadlines(now_s=lambda: 10, wall_s=lambda: wall_s)
    for _ in range(2):
        assert deadlines.admit_upload(URL, UNVERIFIED_BYTES_MAX)
        assert not deadlines.admit_upload(URL, 1)
        deadlines.record_response({"x-dynamo-clock": "50000"}, 9)
        assert deadlines.admit_upload(URL, 10**7)
        wall_s += 6


@pytest.mark.parametrize("headers", [{"x-dynamo-clock": "1"}, {}])
async def test_concurrent_writes_share_one_query_for_the_time(headers):
    queried = []

    async def query(url):
        queried.append(url)
        await asyncio.sleep(0)
        return headers

    deadlines = WriteDeadlines(now_s=lambda: 10, wall_s=lambda: 100)
    await asyncio.gather(*(deadlines.learn_time(URL, query) for _ in range(5)))
    assert queried == [URL]


@pytest.mark.parametrize("skew_s", [-2e9, -3600, 3600])
async def test_frozen_and_skewed_clocks_fail_no_write(skew_s):
    now_ms = STARTED_AT_MS
    with time_machine.travel(STARTED_AT_MS / 1000 + skew_s, tick=False):
        async with (
            running(wall_ms=lambda: now_ms) as store,
            serving(store) as server,
            Client(f"http://127.0.0.1:{server.port}") as client,
        ):
            bucket = client.bucket("b", bucket_type="multi")
            for jump_ms in (0, 3_600_000, -7_200_000):
                now_ms += jump_ms
                await bucket.put("k", b"%d" % jump_ms)
            assert len((await bucket.get("k")).siblings) == 3


async def test_rejected_write_is_resent_once_without_a_deadline():
    async with node(shows(), rejects_as_late()) as server, Client(server.url) as client:
        await client.bucket("b").get("k")
        with pytest.raises(Unavailable):
            await client.bucket("b").put("k", b"v")
    assert deadlines_sent(server) == [False, True, False]


@pytest.mark.parametrize("clock", ["9" * 15, "1"])
async def test_write_that_a_proxy_may_repeat_is_resent_and_never_fails_definitely(clock):
    rejection = rejects_as_late(Server="nginx", X_Dynamo_Clock=clock)
    failure = says(503, Server="dynamo", X_Dynamo_Definite="true")
    async with node(rejection, failure) as server, Client(server.url) as client:
        with pytest.raises(Unavailable) as raised:
            await client.users.add("ann")
    assert deadlines_sent(server) == [True, False]
    assert not raised.value.definite


async def test_write_is_repeated_with_a_deadline_after_a_freeze():
    rejection = says(503, FROZEN, X_Dynamo_Definite="true")
    async with node(rejection, rejection, STORED) as server, Client(server.url) as client:
        await client.bucket("b").put("k", b"v")
    assert deadlines_sent(server) == [True] * 3


async def test_write_that_a_freeze_interrupted_is_not_repeated():
    failure = says(503, FROZEN, X_Dynamo_Definite="false")
    async with node(failure, STORED) as server, Client(server.url) as client:
        with pytest.raises(Unavailable):
            await client.bucket("b").put("k", b"v")
