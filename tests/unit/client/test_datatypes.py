"""Client requests and response parsing for data types."""

import json

import pytest

from dynamo import Client, Increment, Members
from dynamo.client.datatypes.operations import decode_map_value, map_operation
from dynamo.client.errors import BadAnswer, Refused
from dynamo.errors import BadRequest, DynamoError, QuorumError
from tests.unit.client.scripted import CONTEXT, STORED, hangs_up, node, says


def holds(kind, value, **more):
    return says(200, json.dumps({"type": kind, "value": value, **more}).encode())


def lacks(kind, **headers):
    return says(
        404,
        b'{"type":"%b","error":"notfound"}' % kind.encode(),
        X_Dynamo_Error="not-found",
        **headers,
    )


def typed(client):
    return client.bucket("b", bucket_type="t")


@pytest.mark.parametrize(
    "unknown", [hangs_up, says(503, b"request timed out", X_Dynamo_Error="timeout")]
)
async def test_increment_with_unknown_outcome_is_not_retried(unknown):
    async with node(unknown) as one, node(holds("counter", 1)) as two:
        async with Client([one.url, two.url], direct=False) as client:
            with pytest.raises(DynamoError) as failed:
                await typed(client).counter("k").increment()
        assert (failed.value.definite, len(one.requests), two.requests) == (False, 1, [])


async def test_definitely_failed_increment_fails_over():
    async with node(says(503, X_Dynamo_Definite="true")) as one, node(holds("counter", 7)) as two:
        async with Client([one.url, two.url], direct=False) as client:
            assert await typed(client).counter("k").increment(-2) == 7
        assert one.bodies == two.bodies == [b"-2"]


async def test_remove_sends_given_or_fetched_context():
    async with node(STORED, holds("set", ["a"], context="AwQ="), STORED) as one:
        async with Client([one.url]) as client:
            await typed(client).set("k").remove("a", context=CONTEXT)
            await typed(client).set("k").remove("a")
        sent = [json.loads(body) for body in one.bodies if body]
        assert sent == [{"remove_all": ["a"], "context": seen} for seen in ("AQI=", "AwQ=")]


async def test_remove_on_missing_key_is_noop_only_if_a_primary_was_reached():
    script = lacks("set"), lacks("map"), STORED, lacks("set", X_Dynamo_Primaries="0")
    async with node(*script) as one, Client([one.url]) as client:
        await typed(client).set("k").remove("a")
        await typed(client).map("k").update({"a": None, "b": {"c": None}, "d": "text"})
        with pytest.raises(QuorumError):
            await typed(client).set("k").remove("a")
    assert [json.loads(body) for body in one.bodies if body] == [{"update": {"d_register": "text"}}]


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (says(404, b"Unknown bucket type: t", X_Dynamo_Error="unknown-bucket-type"), Refused),
        (says(404, Content_Type="text/html"), Refused),
        (
            says(
                403,
                b"Bucket datatype 'undefined' is not a supported type.",
                X_Dynamo_Error="no-datatype",
            ),
            BadRequest,
        ),
        (
            says(
                404,
                b"Bucket datatype 'undefined' is not a supported type.",
                X_Dynamo_Error="no-datatype",
            ),
            BadRequest,
        ),
        (holds("set", []), BadRequest),
        (lacks("set"), BadRequest),
        (holds("counter", "1"), BadAnswer),
        (says(200, b"[]"), BadAnswer),
    ],
)
async def test_error_response_is_not_read_as_zero_counter(answer, error):
    async with node(lacks("counter"), answer) as one, Client([one.url]) as client:
        missing = await typed(client).counter("k").get()
        with pytest.raises(error):
            await typed(client).counter("k").get()
    assert (missing.value, missing.exists) == (0, False)


@pytest.mark.parametrize(
    "change",
    [
        1,
        ["a"],
        b"a",
        Increment(1.5),
        Members(add="word"),
        Members(remove=[1]),
        Members(add=iter("a")),
    ],
)
def test_ambiguous_map_field_change_is_rejected(change):
    with pytest.raises(BadRequest):
        map_operation({"outer": {"field": change}})


def test_map_fields_with_same_name_do_not_collide():
    fields = {"a_counter": 1, "a_set": ["x"], "a_set_flag": True, "b_map": {"c_d_register": "e"}}
    assert decode_map_value(fields) == {
        "a_counter": 1,
        "a_set": {"x"},
        "a_set_flag": True,
        "b": {"c_d": "e"},
    }


async def test_missing_counter_is_falsy_and_zero_counter_is_truthy():
    async with node(lacks("counter"), holds("counter", 0)) as one, Client([one.url]) as client:
        assert not await typed(client).counter("k").get()
        assert await typed(client).counter("k").get()


def invalid(kind, quoted):
    return says(400, f"Invalid operation on datatype '{kind}': {quoted}\n".encode())


@pytest.mark.parametrize(
    ("answer", "mistake", "advice"),
    [
        (STORED, lambda b: b.set("k").add(["a"]), r"add\(\*members"),
        (STORED, lambda b: b.set("k").remove({"a"}), r"remove\(\*members"),
        (
            says(404, b"Unknown bucket type: t", X_Dynamo_Error="unknown-bucket-type"),
            lambda b: b.set("k").add("a"),
            "activate",
        ),
        (invalid("set", "1"), lambda b: b.counter("k").increment(), "datatype counter"),
        (
            invalid("gset", '{"remove_all":["a"]}'),
            lambda b: b.set("k").remove("a", context=CONTEXT),
            "datatype set",
        ),
        (
            invalid("set", '{"add_all":["?"]}'),
            lambda b: b.map("k").update({"s": Members(add=["\ud800"])}),
            "Invalid operation",
        ),
    ],
)
async def test_usage_error_suggests_alternative(answer, mistake, advice):
    async with node(answer) as one, Client([one.url]) as client:
        with pytest.raises(BadRequest, match=advice):
            await mistake(typed(client))


@pytest.mark.parametrize(
    "remove",
    [
        lambda bucket: bucket.set("k").remove("a", context=CONTEXT),
        lambda bucket: bucket.map("k").update({"a": None}, context=CONTEXT),
    ],
    ids=["set", "map"],
)
async def test_removal_is_retried_with_the_same_context(remove):
    async with (
        node(hangs_up) as one,
        node(STORED) as two,
        Client([one.url, two.url], direct=False) as client,
    ):
        await remove(typed(client))
    assert one.bodies == two.bodies


@pytest.mark.parametrize("change", [Increment(), "text", Members(add=["a"]), {"inner": None}])
async def test_removal_with_another_change_is_not_retried(change):
    async with (
        node(hangs_up) as one,
        node(STORED) as two,
        Client([one.url, two.url], direct=False) as client,
    ):
        with pytest.raises(DynamoError):
            await typed(client).map("k").update({"a": None, "b": change}, context=CONTEXT)
    assert not two.requests


async def test_rejected_retry_leaves_the_outcome_of_a_removal_unknown():
    async with (
        node(hangs_up) as one,
        node(says(429)) as two,
        Client([one.url, two.url], direct=False) as client,
    ):
        with pytest.raises(DynamoError) as caught:
            await typed(client).set("k").remove("a", context=CONTEXT)
    assert not caught.value.definite
