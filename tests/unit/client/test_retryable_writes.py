"""Idempotency keys and retries, against scripted nodes."""

import asyncio
import json
import os
import random
from contextlib import asynccontextmanager
from uuid import UUID

import pytest
from click.testing import CliRunner

from dynamo import Client, ConditionFailed, DynamoError, StandInWarning, SyncClient
from dynamo.client.network import transport
from dynamo.client.network.tasks import stop_tasks
from dynamo.client.retryable import support
from dynamo.client.retryable.attempts import send_attempt
from dynamo.client.retryable.keys import IdempotencyKeys
from dynamo.commands import key_commands
from tests.unit.client.scripted import MISSING, STORED, hangs_up, node, says, shows

TIME_MS = 1_000_000_000_000
UNKNOWN = says(503, b"request timed out", X_Dynamo_Error="timeout")
DEFINITE = says(503, b"not ready", X_Dynamo_Definite="true")
NO_REPORT = says(404, b"<html>", Content_Type="text/html")
REJECTED = says(409, b"attempt rejected", X_Dynamo_Time=str(TIME_MS // 2))
NO_SPACE = b"W-value unsatisfied: 0/2\nno disk space"
FULL = says(507, NO_SPACE, X_Dynamo_Error="out-of-space", X_Dynamo_Definite="true")


def reports(**changes):
    report = {"supported": True, "consistent": True, "time_ms": TIME_MS} | changes
    return says(200, json.dumps(report).encode())


@asynccontextmanager
async def scripted(*script, **options):
    async with node(*script) as server, Client(server.url, **options) as client:
        yield server, client.bucket("b", bucket_type="t")


def sent(server, header="Idempotency-Key"):
    return [one.headers.get(header) for one in server.requests if one.method == "POST"]


def time_ms(key):
    return UUID(key).int >> 80


@pytest.mark.parametrize("consistent", [True, False])
async def test_only_unknown_outcomes_increase_the_attempt_number(consistent):
    script = reports(consistent=consistent), hangs_up, DEFINITE, UNKNOWN, STORED
    async with scripted(*script, retry_writes=not consistent) as (server, bucket):
        await bucket.put("k", b"v")
    assert sent(server, "X-Dynamo-Attempt") == ["1", "2", "2", "3"]
    assert len(set(sent(server))) == 1


@pytest.mark.parametrize(
    "lookup",
    [
        NO_REPORT,
        DEFINITE,
        says(200, b"\xff"),
        reports(supported=False),
        reports(consistent=False),
        reports(time_ms=-1),
    ],
)
async def test_write_is_sent_once_without_confirmed_support(lookup):
    async with scripted(lookup, hangs_up, STORED) as (server, bucket):
        with pytest.raises(DynamoError) as caught:
            await bucket.put("k", b"v")
    assert not caught.value.definite
    assert sent(server) == [None]


async def test_client_notices_an_upgrade(monkeypatch):
    monkeypatch.setattr(support, "UNSUPPORTED_S", 0)
    async with scripted(NO_REPORT, STORED, reports(), STORED) as (server, bucket):
        await bucket.put("k", b"v")
        await bucket.put("k", b"v")
    assert [*map(bool, sent(server))] == [False, True]


@pytest.mark.parametrize(
    "last",
    [
        *map(says, (400, 401, 403, 422, 429)),
        REJECTED,
        NO_REPORT,
        says(404, b"not found", X_Dynamo_Error="not-found", X_Dynamo_Primaries="0"),
    ],
)
async def test_rejected_retry_leaves_the_outcome_unknown(last):
    async with scripted(reports(), hangs_up, last) as (server, bucket):
        with pytest.raises(DynamoError) as caught:
            await bucket.delete("k")
    assert not caught.value.definite
    assert len(sent(server)) == 2


async def test_outcome_stays_unknown_if_retries_fail_until_the_deadline():
    async with scripted(reports(), STORED, UNKNOWN, DEFINITE) as (_, bucket):
        await bucket.put("k", b"v")
        with pytest.raises(DynamoError) as caught:
            await bucket.put("k", b"v", timeout_s=0.5)
    assert not caught.value.definite


async def test_failed_condition_and_missing_key_settle_the_outcome():
    async with scripted(reports(), hangs_up, says(412), hangs_up, MISSING) as (_, bucket):
        with pytest.raises(ConditionFailed) as caught:
            await bucket.put("k", b"v")
        assert caught.value.definite
        assert not await bucket.delete("k")


async def test_keys_follow_the_cluster_time_when_it_jumps_back():
    async with scripted(reports(), REJECTED, STORED) as (server, bucket):
        await bucket.put("k", b"v")
        await asyncio.gather(bucket.put("k", b"v"), bucket.put("k", b"v"))
    expected = [TIME_MS, *[TIME_MS // 2] * 3]
    assert [*map(time_ms, sent(server))] == pytest.approx(expected, abs=60_000)
    assert sent(server, "X-Dynamo-Attempt") == ["1"] * 4


@pytest.mark.parametrize("failures", [[REJECTED] * 3, [FULL]])
async def test_write_is_sent_without_a_key_that_cannot_be_recorded(failures):
    async with scripted(reports(), *failures, STORED) as (server, bucket):
        await bucket.put("k", b"v")
    assert sent(server, "X-Dynamo-Attempt") == ["1"] * len(failures) + [None]


async def test_key_is_never_dropped_after_an_unknown_outcome():
    async with scripted(reports(), says(507, NO_SPACE, X_Dynamo_Error="out-of-space"), FULL) as (
        server,
        bucket,
    ):
        with pytest.raises(DynamoError) as caught:
            await bucket.put("k", b"v")
    assert not caught.value.definite
    assert all(sent(server))


async def test_retry_of_update_keeps_the_same_attributes():
    found = says(200, b"v", X_Riak_Vclock="AQI=", X_Dynamo_TTL="600")
    async with scripted(found, reports(), UNKNOWN, STORED) as (server, bucket):
        await bucket.update("k", lambda _: b"w", keep_ttl=True)
    first, second = (one.query["keep"] for one in server.requests[2:])
    assert first == second


async def test_concurrent_writes_share_one_lookup_and_reuse_idle_lanes():
    async with scripted(reports(), STORED) as (server, bucket):
        for _ in range(2):
            await asyncio.gather(*(bucket.put("k", b"v") for _ in range(4)))
    assert len(server.requests) == 9
    assert len(set(sent(server))) == 8
    assert len({UUID(key).bytes[8:] for key in sent(server)}) == 4


async def test_forked_process_with_the_same_seed_uses_its_own_lane(monkeypatch):
    def write_in_parent_and_child(url):
        with SyncClient(url, retry_writes=True) as client:
            state = random.getstate()
            client.bucket("b").put("k", b"v")
            with monkeypatch.context() as forked:
                forked.setattr(os, "getpid", lambda: 0)
                random.setstate(state)
                client.bucket("b").put("k", b"v")
                client.close()

    async with node(*[reports(consistent=False), STORED] * 2) as server:
        await asyncio.to_thread(write_in_parent_and_child, server.url)
    assert len({UUID(key).bytes[8:] for key in sent(server)}) == 2


def test_keys_of_a_lane_increase_while_the_clock_stands_still():
    keys, made = IdempotencyKeys(lambda: 0.0, bytes), []
    for _ in range(5000):
        keys.release(lane := keys.acquire())
        made.append(UUID(lane.key))
    assert made == sorted(set(made))
    assert {key.version for key in made} == {7}


@pytest.mark.parametrize("arguments", [["put", "b", "k", "v"], ["delete", "b", "k"]])
async def test_commands_retry_with_the_flag(arguments):
    async def answer(request):
        if request.method == "GET":
            is_lookup = request.path.endswith("/retries")
            return await (reports(consistent=False) if is_lookup else shows())(request)
        return await (STORED if len(sent(server)) > 1 else hangs_up)(request)

    async with node(answer) as server:
        command = getattr(key_commands, arguments[0])
        options = [*arguments[1:], "--retry-writes", "--node", server.url]
        result = await asyncio.to_thread(CliRunner().invoke, command, options)
    assert result.exit_code == 0, result.output
    assert sent(server, "X-Dynamo-Attempt") == ["1", "2"]


@pytest.mark.parametrize(
    ("late", "numbers", "is_settled"),
    [
        (STORED, "12", True),
        (DEFINITE, "121", True),
        (REJECTED, "121", True),
        (UNKNOWN, "12", False),
        (hangs_up, "12", False),
    ],
)
async def test_overdue_attempt_decides_if_its_retry_is_rejected(
    monkeypatch, late, numbers, is_settled
):
    arrived, retried = asyncio.Event(), asyncio.Event()

    async def stalls(request):
        arrived.set()
        await retried.wait()
        return await late(request)

    async def rejects(request):
        retried.set()
        return await REJECTED(request)

    async def give_up_on_first(*arguments):
        if arrived.is_set():
            return await send_attempt(*arguments)
        sending = asyncio.create_task(send_attempt(*arguments))
        await arrived.wait()
        await stop_tasks([sending])
        raise TimeoutError

    monkeypatch.setattr(transport, "send_attempt", give_up_on_first)
    async with scripted(reports(), stalls, rejects, STORED) as (server, bucket):
        [error] = await asyncio.gather(bucket.put("k", b"v"), return_exceptions=True)
    assert error is None if is_settled else not error.definite
    assert sent(server, "X-Dynamo-Attempt") == list(numbers)


async def test_key_that_expired_in_flight_is_not_replaced():
    async def expires(request):
        await asyncio.sleep(0.005)
        expired_ms = time_ms(request.headers["Idempotency-Key"]) + 30_001
        return await says(409, X_Dynamo_Time=str(expired_ms))(request)

    async with scripted(reports(window_ms=30_000), expires, REJECTED) as (server, bucket):
        with pytest.raises(DynamoError) as caught:
            await bucket.put("k", b"v")
    assert not caught.value.definite
    assert len(set(sent(server))) == 1


async def test_failure_after_a_rejection_is_not_definite_in_an_ordinary_bucket():
    script = reports(consistent=False), REJECTED, DEFINITE
    async with scripted(*script, retry_writes=True) as (_, bucket):
        with pytest.raises(DynamoError) as caught:
            await bucket.put("k", b"v")
    assert not caught.value.definite


async def test_precautionary_delete_on_stand_ins_settles_the_outcome():
    stored = says(
        404,
        b"not found",
        X_Dynamo_Error="not-found",
        X_Dynamo_Primaries="0",
        X_Dynamo_Warning="no-value-found: x",
    )
    script = reports(consistent=False), hangs_up, stored
    async with scripted(*script, retry_writes=True) as (_, bucket):
        with pytest.warns(StandInWarning):
            assert await bucket.delete("k") is False
