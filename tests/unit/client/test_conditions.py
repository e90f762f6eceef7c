"""Conditional writes of the client, and the retries of `update`."""

import asyncio
import pickle

import pytest

from dynamo import JSON, BulkError, Client, ConditionFailed, DynamoError, Found, SyncClient
from dynamo.client.errors import Lost, Refused
from dynamo.errors import BadRequest, QuorumError
from tests.unit.client.scripted import CONTEXT, HELLO, LEASED, MISSING, STORED, hangs_up, node, says

STALE = says(412, b"Precondition Failed")
CONSISTENT = says(200, b'{"props": {"consistent": true}}')
ORDINARY = says(200, b'{"props": {"allow_mult": true}}')
NO_QUORUM = says(
    503, b"W-value unsatisfied: 1/2", X_Dynamo_Error="quorum-not-met", X_Dynamo_Definite="true"
)
DELETED = says(404, b"not found\n", X_Dynamo_Error="not-found", X_Riak_Vclock="AQI=")


def holds(number):
    version = {"X_Riak_Vclock": "AQI=", "ETag": f'"tag{number}"'}
    return says(200, b"%d" % number, Content_Type="application/json", **version)


def increment(number):
    return (number or 0) + 1


def conditions_of(request):
    return [request.headers.get(name) for name in ("If-Match", "If-None-Match", "X-Riak-Vclock")]


def written(asked):
    sent = zip(asked.requests, asked.bodies, strict=True)
    return [int(body) for request, body in sent if request.method == "POST"]


@pytest.mark.parametrize(
    ("read", "conditions"),
    [
        (holds(1), ['"tag1"', None, "AQI="]),
        (MISSING, [None, "*", None]),
        (DELETED, [None, "*", "AQI="]),
    ],
    ids=["a value", "a missing key", "a tombstone"],
)
async def test_if_match_accepts_read_result(read, conditions):
    async with node(read, STORED) as one, Client([one.url]) as client:
        bucket = client.bucket("b")
        found = await bucket.get("k")
        await bucket.put("k", b"", if_match=found)
        await bucket.delete("k", if_match=found)
    assert [*map(conditions_of, one.requests[1:])] == [conditions] * 2


@pytest.mark.parametrize("read", [MISSING, DELETED], ids=["missing", "deleted"])
async def test_etag_of_missing_key_is_sent_as_if_none_match(read):
    async with node(read, STORED) as one, Client([one.url]) as client:
        bucket = client.bucket("b")
        etag = pickle.loads(pickle.dumps((await bucket.get("k")).etag))
        assert (type(etag), etag) == (str, "")  # survives any serialization
        await bucket.put("k", b"", if_match=etag)
        await bucket.put("k", b"", if_match=etag, if_none_match=True)
        await bucket.delete("k", if_match=etag)
        await bucket.put("k", b"", if_match=None)
    assert [*map(conditions_of, one.requests[1:])] == [[None, "*", None]] * 3 + [[None] * 3]


@pytest.mark.parametrize(("given", "sent"), [("a1", '"a1"'), ('"a1"', '"a1"'), ("*", "*")])
async def test_etag_is_quoted(given, sent):
    async with node(STORED) as one, Client([one.url]) as client:
        await client.bucket("b").put("k", b"", if_match=given)
    assert conditions_of(one.requests[0]) == [sent, None, None]


@pytest.mark.parametrize(
    "conditions",
    [
        {"if_match": "a\r\nb"},
        {"if_match": True},
        {"if_match": CONTEXT},
        {"if_match": Found(siblings=(HELLO,), context=CONTEXT)},
        {"if_match": Found(siblings=(HELLO,), context=CONTEXT).etag},
        {"if_match": "a", "if_none_match": True},
    ],
)
async def test_empty_condition_is_rejected_before_sending(conditions):
    async with node(STORED) as one, Client([one.url]) as client:
        with pytest.raises(BadRequest):
            await client.bucket("b").put("k", b"", **conditions)
    assert not one.requests


@pytest.mark.parametrize("method", ["put", "put_returning", "delete"])
async def test_failed_condition_is_definite(method):
    arguments = ["k"] if method == "delete" else ["k", b""]
    async with node(STALE) as one, Client([one.url]) as client:
        with pytest.raises(ConditionFailed) as caught:
            await getattr(client.bucket("b"), method)(*arguments, if_match="a")
    error = pickle.loads(pickle.dumps(caught.value))
    assert isinstance(error, Refused)
    assert (error.status, error.definite) == (412, True)


async def test_bulk_write_reports_failed_condition_per_key():
    page = says(200, b'{"failed": 1, "results": [{"key": "k", "status": 412, "error": "stale"}]}')
    async with node(page) as one, Client([one.url]) as client:
        with pytest.raises(BulkError) as caught:
            await client.bucket("b").put_many({"k": b""})
    assert isinstance(caught.value.errors[0], ConditionFailed)


async def test_conditional_write_does_not_fail_over_after_disconnect():
    async with node(hangs_up) as one, node(STALE) as two:
        async with Client([one.url, two.url], direct=False) as client:
            with pytest.raises(Lost) as caught:
                await client.bucket("b").put("k", b"", if_none_match=True)
        assert not caught.value.definite
        assert not two.requests


@pytest.mark.parametrize("refusal", [STALE, says(400, X_Dynamo_Error="too-many-siblings")])
async def test_update_retries_with_current_value_after_conflict(refusal):
    async with node(holds(1), refusal, holds(5), STORED) as one, Client([one.url]) as client:
        bucket = client.bucket("b", codec=JSON)
        assert await bucket.update("k", increment) == 6
    assert written(one) == [2, 6]
    assert conditions_of(one.requests[1]) == ['"tag1"', None, "AQI="]
    assert len(one.requests) == 4


@pytest.mark.parametrize("etag", [{}, {"ETag": 'W/"tag"'}], ids=["removed", "weakened"])
async def test_update_makes_its_context_the_condition_if_proxy_has_changed_etag(etag):
    read = says(200, b"1", Content_Type="application/json", X_Riak_Vclock="AQI=", **etag)
    async with node(read, STORED) as one, Client([one.url]) as client:
        assert await client.bucket("b", codec=JSON).update("k", increment) == 2
    assert conditions_of(one.requests[1]) == [None, None, "AQI="]
    assert one.requests[1].headers["X-Riak-If-Not-Modified"] == "AQI="


async def test_update_rejects_a_sloppy_condition():
    async with node(holds(1)) as one, Client([one.url]) as client:
        with pytest.raises(TypeError, match="sloppy_condition"):
            await client.bucket("b", codec=JSON).update("k", increment, sloppy_condition=True)


async def test_conditional_update_needs_a_majority_despite_a_resolver():
    support = says(200, b'{"consistent": false, "conflict_policy": "siblings"}')
    async with node(holds(1), says(403), support, STORED) as one, Client([one.url]) as client:
        bucket = client.bucket("b", codec=JSON, resolve=max)
        assert await bucket.update("k", increment, conditional=True) == 2
    assert one.requests[0].query["sloppy_quorum"] == "false"
    assert conditions_of(one.requests[-1]) == ['"tag1"', None, "AQI="]


async def test_update_with_resolver_has_no_condition_if_user_may_not_read_properties():
    support = says(200, b'{"consistent": false, "conflict_policy": "siblings"}')
    async with node(holds(1), says(403), support, STORED) as one, Client([one.url]) as client:
        assert await client.bucket("b", codec=JSON, resolve=max).update("k", increment) == 2
    assert conditions_of(one.requests[-1]) == [None, None, "AQI="]


async def test_sync_client_update_retries():
    def update(url):
        with SyncClient([url]) as client:
            return client.bucket("b", codec=JSON).update("k", increment)

    async with node(MISSING, STALE, holds(5), STORED) as one:
        assert await asyncio.to_thread(update, one.url) == 6
    sent = [*map(conditions_of, one.requests[1::2])]
    assert sent == [[None, "*", None], ['"tag5"', None, "AQI="]]


async def test_update_backs_off_until_deadline_under_contention():
    async def loses(request):
        return await (holds(1) if request.method == "GET" else STALE)(request)

    clock_s = asyncio.get_running_loop().time
    async with node(loses) as one, Client([one.url]) as client:
        began_s = clock_s()
        with pytest.raises(ConditionFailed):
            await client.bucket("b", codec=JSON).update("k", increment, retry_s=3)
        assert clock_s() - began_s >= 2.5
    assert 2 <= len(written(one)) < 60


@pytest.mark.parametrize("retry_s", [-1, float("inf"), float("nan"), None])
async def test_update_rejects_invalid_retry_s(retry_s):
    async with node(holds(1)) as one, Client([one.url]) as client:
        with pytest.raises(BadRequest):
            await client.bucket("b", codec=JSON).update("k", increment, retry_s=retry_s)


async def test_condition_failed_from_callback_is_not_retried():
    def change(_):
        raise ConditionFailed

    async with node(holds(1)) as one, Client([one.url]) as client:
        with pytest.raises(ConditionFailed):
            await client.bucket("b").update("k", change)
    assert len(one.requests) == 1


async def test_update_fails_immediately_without_quorum():
    async with node(holds(1), NO_QUORUM) as one, Client([one.url]) as client:
        with pytest.raises(QuorumError) as caught:
            await client.bucket("b", codec=JSON).update("k", increment)
    assert caught.value.definite
    assert len(one.requests) == 2


async def test_unknown_outcome_is_resolved_by_repeating_write():
    script = holds(1), hangs_up, CONSISTENT, NO_QUORUM, STORED
    async with node(*script) as one, Client([one.url]) as client:
        assert await client.bucket("b", codec=JSON).update("k", increment) == 2
    assert written(one) == [2, 2, 2]
    assert conditions_of(one.requests[-1]) == conditions_of(one.requests[1])


@pytest.mark.parametrize(
    "script",
    [
        pytest.param([holds(1), hangs_up, CONSISTENT, STALE, holds(2)], id="it meets itself"),
        pytest.param([holds(1), hangs_up, CONSISTENT, NO_QUORUM], id="no quorum returns"),
    ],
)
async def test_unresolved_outcome_raises_indefinite_error(script):
    async with node(*script) as one, Client([one.url]) as client:
        with pytest.raises(DynamoError) as caught:
            await client.bucket("b", codec=JSON).update("k", increment, retry_s=1)
    assert not caught.value.definite
    assert set(written(one)) == {2}


@pytest.mark.parametrize(
    "script",
    [
        pytest.param([holds(1), hangs_up, ORDINARY, STORED], id="an ordinary bucket"),
        pytest.param([holds(1), hangs_up, NO_QUORUM, STORED], id="an unknown kind of bucket"),
        pytest.param([holds(1), hangs_up, says(403), STORED], id="no grant to read properties"),
        pytest.param([MISSING, hangs_up, CONSISTENT, STORED], id="a new key"),
    ],
)
async def test_write_that_could_apply_twice_is_not_repeated(script):
    async with node(*script) as one, Client([one.url]) as client:
        with pytest.raises(Lost) as caught:
            await client.bucket("b", codec=JSON).update("k", increment)
    assert not caught.value.definite
    assert len(written(one)) == 1


async def test_get_or_load_returns_stored_value_after_lost_race():
    async with node(MISSING, LEASED, STALE, holds(5)) as one, Client([one.url]) as client:
        assert await client.bucket("b", codec=JSON).get_or_load("k", lambda: 1) == 5
