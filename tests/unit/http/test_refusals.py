"""A request with the wrong method, origin or data type operation is told what to send instead."""

import json
import re

import pytest

from dynamo.core.datatypes.content import Kind
from dynamo.errors import BadRequest
from dynamo.http.datatype_json import parse_update
from tests.support.http_client import serving_client
from tests.unit.http.nodes import running

EXPLANATION = "x-dynamo-explanation"
KEY = "/buckets/b/keys/k"
PAGE = "http://127.0.0.1:5173"


async def ask(method, path, headers=None):
    async with (
        running(http_origins=("http://localhost:5173",)) as node,
        serving_client(node) as client,
    ):
        return await client.ask(method, path, headers or {}, b"")


@pytest.mark.parametrize("kind", ["counter", "set", "gset", "hll", "map", "flag", "register"])
def test_invalid_operation_is_explained_with_forms_that_are_accepted(kind):
    def parse(operation):
        if kind in ("flag", "register"):
            return parse_update(f'{{"update": {{"a_{kind}": {operation}}}}}'.encode(), Kind.MAP, 14)
        return parse_update(operation.encode(), Kind(kind), 14)

    with pytest.raises(BadRequest) as raised:
        parse("true")
    assert str(raised.value) == f"Invalid operation on datatype '{kind}': true"
    forms = re.findall(r'\{.*?\}+|"\w+"', raised.value.explanation)
    assert forms
    assert all(parse(form).operations for form in forms)


@pytest.mark.parametrize(
    ("method", "path", "remedy"),
    [
        ("DELETE", "/types/t/buckets/b/datatypes/k", "/{bucket_type}/buckets/{bucket}/keys/{key}"),
        ("DELETE", "/buckets/b/counters/k", " /buckets/{bucket}/keys/{key}"),
        ("PUT", "/types/t/buckets/b/datatypes/k", "POST"),
    ],
)
async def test_wrong_method_on_a_data_type_names_the_right_request(method, path, remedy):
    response = await ask(method, path)
    assert response.status == 405
    assert remedy in response.headers[EXPLANATION]
    assert remedy in response.body.decode()


@pytest.mark.parametrize(("method", "status"), [("GET", 403), ("OPTIONS", 405)])
async def test_refused_page_is_told_its_origin_and_the_setting(method, status):
    response = await ask(method, KEY, {"Origin": PAGE})
    assert response.status == status
    assert f'"{PAGE}" to the node\'s http_origins' in response.headers[EXPLANATION]
    assert PAGE in response.body.decode()
    assert "access-control-allow-origin" not in response.headers


async def test_json_error_of_a_refused_page_keeps_the_remedy_out_of_its_message():
    error = json.loads((await ask("GET", f"{KEY}/versions", {"Origin": PAGE})).body)
    assert "http_origins" in error["explanation"]
    assert "\n" not in error["error"]


@pytest.mark.parametrize("origin", ["null", "http://<b>", f"http://{'a' * 400}"])
async def test_invalid_origin_is_not_repeated(origin):
    response = await ask("GET", KEY, {"Origin": origin})
    assert "http_origins" in response.headers[EXPLANATION]
    assert origin not in response.headers[EXPLANATION] + response.body.decode()


@pytest.mark.parametrize(
    ("path", "headers"), [("/admin/members", {"Origin": PAGE}), (KEY, {"Host": "other.example"})]
)
async def test_adding_an_origin_is_not_advised_where_it_cannot_help(path, headers):
    response = await ask("GET", path, headers)
    assert response.status == 403
    assert b"to allow" not in response.body
