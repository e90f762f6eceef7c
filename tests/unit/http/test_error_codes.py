"""Error codes and explanations.

In addition, `HttpClient.hear` checks the code of every error that any other test receives.
"""

import json

import pytest

from dynamo import errors
from dynamo.api.quorum_advice import Access, weaker_quorums
from dynamo.client.answers import HttpAnswer, error_code, error_of_5xx_answer, expect_status
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import Key
from dynamo.core.support.error_codes import DEFAULT_CODES
from dynamo.http.failures import reply_for_error
from dynamo.http.quorum_texts import quorum_explanation
from dynamo.http.server.shedding import OverloadReplies
from tests.support.http_client import serving, serving_client
from tests.support.routes import ROUTES
from tests.unit.http.nodes import add_members, running

KEY = "/buckets/b/keys/k"


def test_every_documented_error_status_has_a_code():
    statuses = {int(status) for route in ROUTES for status in route.answers}
    assert {status for status in statuses if status >= 400} <= DEFAULT_CODES.keys()


async def test_codes_distinguish_errors_with_the_same_status(client):
    await client.put(KEY)
    expected = {
        "/nowhere": "unknown-path",
        "/buckets/b/keys/missing": "not-found",
        f"{KEY}?vtag=x": "unknown-sibling",
        f"/types/missing{KEY}": "unknown-bucket-type",
        "/types/missing/buckets/b/props": "unknown-bucket-type",
        "/types/multi/buckets/b/datatypes/k": "no-datatype",
        f"{KEY}?r=x": "bad-request",
        f"{KEY}?r=5": "quorum-too-large",
        f"{KEY}?timeout=0": "timeout",
        f"/types/two{KEY}?pr=2": "quorum-not-met",
    }
    codes = {path: (await client.get(path)).headers["x-dynamo-error"] for path in expected}
    assert codes == expected


@pytest.mark.parametrize(
    ("request_bytes", "code"),
    [
        (b"GET / HTTP/1.1\r\nno colon\r\n\r\n", "bad-request"),
        (b"BREW / HTTP/1.1\r\n\r\n", "not-implemented"),
        (b"PUT /riak/b/k HTTP/1.0\r\nContent-Type: a/b\r\n\r\n", "length-required"),
    ],
)
async def test_malformed_request_has_code(client, request_bytes, code):
    client.writer.write(request_bytes)
    assert (await client.hear()).headers["x-dynamo-error"] == code


async def test_shed_request_has_code(node):
    async with serving(node) as server:
        replies = OverloadReplies(server.dispatcher)
        server.dispatcher.admission.limit = 0
        client = server.dispatcher.new_client_source("http", "127.0.0.1")
        response = replies.refuse_if_simple_request(f"GET {KEY} HTTP/1.1\r\n\r\n".encode(), client)
    assert b"\r\nX-Dynamo-Error: overloaded\r\n" in response


def test_error_subclass_inherits_code():
    assert reply_for_error(errors.ChunksMissing(), "GET").error_code == "not-ready"


def test_timeout_with_specific_cause_is_unavailable():
    error = errors.TimeoutWithCause("no replica has the session's data")
    assert reply_for_error(error, "GET").error_code == "unavailable"


@pytest.mark.parametrize(
    ("definite", "code"), [(True, "too-many-siblings"), (False, "unavailable")]
)
def test_too_many_siblings_has_its_code_only_if_definite(definite, code):
    error = errors.TooManySiblings("any text")
    error.definite = definite
    assert reply_for_error(error, "PUT").error_code == code


def test_client_takes_the_code_only_from_the_header():
    for headers, code in [({}, None), ({"x-dynamo-error": "new-code"}, "new-code")]:
        assert error_code(HttpAnswer(status=404, headers=headers, body=b"not found\n")) == code


@pytest.mark.parametrize(("method", "name"), [("GET", "r"), ("DELETE", "pw"), ("DELETE", "rw")])
async def test_oversized_quorum_names_its_parameter(client, method, name):
    response = await client.ask(method, f"{KEY}?{name}=5")
    with pytest.raises(errors.BadRequest) as caught:
        expect_status(HttpAnswer(**response._asdict()), 200, read=True)
    assert caught.value.__notes__[0].startswith(f"{name} cannot exceed")


async def test_missed_quorum_is_explained_for_reads_bulk_requests_and_queries():
    async with running(n_val=3) as node, serving_client(node) as client:
        add_members(node, n2=(2,), n3=(5,))
        read = await client.get(KEY)
        bulk = await client.ask("POST", "/buckets/b/bulk/get", body=b'{"keys":["k"]}')
        query = await client.get("/buckets/b/index/f_bin/x")
    first_line, explanation = read.text.splitlines()
    assert first_line == "R-value unsatisfied: 1/2"
    assert "r=1" in explanation
    error = error_of_5xx_answer(HttpAnswer(**read._asdict()), read=True)
    cause, _, remedy = explanation.partition(": ")
    assert (str(error), error.reason) == (f"{cause} ({first_line}): {remedy}", "")
    assert error.explanation == explanation
    [result] = json.loads(bulk.body)["results"]
    assert (result["code"], result["error"]) == ("quorum-not-met", first_line)
    assert result["explanation"] == explanation
    assert "r=1" in query.text
    assert "allow_partial=true" in query.text


@pytest.mark.parametrize(
    ("got", "parameters", "is_consistent"), [(0, ["w"], False), (1, [], False), (1, ["w"], True)]
)
def test_lower_quorum_is_not_suggested_if_it_cannot_help(got, parameters, is_consistent):
    error = errors.QuorumError("W", needed=2, got=got, definite=True)
    text = quorum_explanation(error, parameters, is_consistent=is_consistent, is_read=True)
    assert "w=" not in text
    assert ("consistent read" in text) == is_consistent


async def test_sibling_list_explains_how_to_read_values(client):
    for value in (b"a", b"b"):
        await client.put(f"/types/multi{KEY}", value)
    response = await client.get(f"/types/multi{KEY}")
    assert "Accept: multipart/mixed" in response.headers["x-dynamo-explanation"]


async def test_case_insensitive_flags_do_not_warn(client):
    for path in (
        "/buckets/b/index/f_bin/a/z?allow_partial=True&return_terms=TRUE&pagination_sort=False",
        f"{KEY}?notfound_ok=False&sloppy_quorum=True",
    ):
        assert "x-dynamo-warning" not in (await client.get(path)).headers


@pytest.mark.parametrize(("query", "code"), [("", "quorum-not-met"), ("&timeout=0", "timeout")])
async def test_failed_listing_has_code(query, code):
    async with running(n_val=1 if query else 3) as node, serving_client(node) as client:
        for path in ("/buckets/b/keys?keys", "/riak/b?keys", "/buckets?buckets", "/riak?buckets"):
            response = await client.get(f"{path}=true{query}")
            assert (response.status, response.headers["x-dynamo-error"]) == (503, code)
            assert ("x-dynamo-explanation" in response.headers) == (code == "quorum-not-met")


async def test_stream_that_fails_with_a_message_ends_with_code(node, client, monkeypatch):
    async def failing(*_, **__):
        yield [b"x\0k"]
        raise errors.Overloaded("busy")

    monkeypatch.setattr(node.key_lister, "list_keys", failing)
    monkeypatch.setattr(node.key_lister, "find_rows", failing)
    for path in ("/buckets/b/keys?keys=stream", "/buckets/b/index/f_bin/x?stream=true"):
        assert '{"error":"busy","code":"overloaded"}' in (await client.get(path)).text


@pytest.mark.parametrize(("got", "expected"), [(0, {}), (1, {"r": 1, "w": 1, "pw": 0})])
async def test_advice_relies_on_responses_if_failed_nodes_seem_reachable(got, expected):
    error = errors.QuorumError("R", needed=2, got=got, definite=True)
    key = Key(b"default", b"b", b"k")
    async with running(n_val=3) as node:
        add_members(node, n2=(2,), n3=(5,))
        node.view.reachable.update(("n2", "n3"))
        access = Access.READ | Access.WRITE
        assert weaker_quorums(node.view, error, key, RequestOptions(pw=2), access) == expected


async def test_repeated_attempt_on_a_route_without_retries_is_rejected(client):
    for _ in range(2):  # the second request finds its headers in the cache
        response = await client.ask("DELETE", "/buckets/b/props", {"X-Dynamo-Attempt": "2"})
        assert (response.status, response.headers["x-dynamo-error"]) == (409, "attempt-rejected")
