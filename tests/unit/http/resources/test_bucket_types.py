"""Managing bucket types through `/admin/bucket-types`, and using them on Riak's paths."""

import json

import pytest

from tests.support.http_client import serving_client
from tests.unit.http.nodes import TYPE_PROPERTIES, add_members, running

CARTS = "/admin/bucket-types/carts"
AS_JSON = {"Content-Type": "application/json"}


async def create(client, path, document):
    return await client.ask("PUT", path, {}, json.dumps(document).encode())


async def test_bucket_type_lifecycle(client):
    assert (await create(client, CARTS, {"props": {"r": "one"}})).status == 204
    assert (await client.put("/types/carts/buckets/b/keys/k")).status == 404
    assert (await client.get("/types/carts/props")).status == 404
    shown = json.loads((await client.get(CARTS)).body)
    props = {**TYPE_PROPERTIES, "r": "one", "active": False}
    assert shown == {
        "name": "carts",
        "active": False,
        "created": True,
        "unaware": {},
        "props": props,
    }
    response = await client.ask("POST", f"{CARTS}/activate", {}, b"")
    assert (response.status, json.loads(response.body)["was_active"]) == (200, False)
    response = await client.ask("POST", f"{CARTS}/activate", {}, b"")
    assert (response.status, json.loads(response.body)["was_active"]) == (200, True)
    assert (await client.put("/types/carts/buckets/b/keys/k")).status == 204
    response = await client.get("/types/carts/props")
    assert json.loads(response.body)["props"] == {**props, "active": True}


async def test_default_type_is_listed_first(client):
    await create(client, "/admin/bucket-types/a%20%C3%BC", {"props": {}})
    types = json.loads((await client.get("/admin/bucket-types")).body)["types"]
    head = await client.ask("HEAD", "/admin/bucket-types")
    assert types[:3] == [
        {"name": "default", "active": True},
        {"name": "a ü", "active": False},
        {"name": "asleep", "active": False},
    ]
    assert head.status == 200


@pytest.mark.parametrize(
    ("name", "document"),
    [
        ("carts", {"props": {"n_val": 0}}),
        ("carts", {"props": []}),
        ("carts", {"prop": {"n_val": 5}}),
        ("default", {"props": {}}),
        ("multi", {"props": {}}),
        ("%ff", {"props": {}}),
    ],
)
async def test_invalid_type_is_rejected_with_one_line_error(client, name, document):
    response = await create(client, f"/admin/bucket-types/{name}", document)
    assert (response.status, response.text.count("\n")) == (400, 1)


@pytest.mark.parametrize("name", ["nosuch", "%ff"])
async def test_unknown_type_returns_404(client, name):
    for response in (
        await client.get(f"/admin/bucket-types/{name}"),
        await client.ask("POST", f"/admin/bucket-types/{name}/activate", {}, b""),
    ):
        assert response.status == 404


async def test_nodes_unaware_of_type_are_listed_and_block_activation(node, client):
    add_members(node, n3=(0,))
    await create(client, CARTS, {"props": {}})
    assert list(json.loads((await client.get(CARTS)).body)["unaware"]) == ["n3"]
    response = await client.ask("POST", f"{CARTS}/activate", {}, b"")
    assert (response.status, "n3" in response.text) == (400, True)


async def test_type_routes_return_503_before_join():
    async with running(joins=False) as node, serving_client(node) as client:
        assert (await create(client, CARTS, {"props": {}})).status == 503
        assert (await client.get("/admin/bucket-types")).status == 503


@pytest.mark.parametrize("kind", ["application/json", "Application/JSON; charset=utf-8"])
async def test_properties_media_type_is_case_insensitive(client, kind):
    body = b'{"props":{"n_val":2}}'
    response = await client.ask("PUT", "/types/multi/props", {"Content-Type": kind}, body)
    assert response.status == 204


@pytest.mark.parametrize(
    ("changes", "reasons"),
    [
        ({"write_once": True}, {"write_once": "cannot update write_once property"}),
        (
            {"last_write_wins": True, "dvv_enabled": True, "n_val": "x"},
            {
                "dvv_enabled": "If last_write_wins is true, dvv_enabled must be false",
                "n_val": "not_integer",
            },
        ),
    ],
)
async def test_untyped_bucket_rejects_same_properties_as_riak(client, changes, reasons):
    body = json.dumps({"props": changes}).encode()
    response = await client.ask("PUT", "/buckets/b/props", AS_JSON, body)
    assert (response.status, json.loads(response.body)) == (400, reasons)
