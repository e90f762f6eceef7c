"""Watches over HTTP, at one node. Every event is checked against its OpenAPI schema."""

import asyncio
import gc
import json
import socket
import tracemalloc
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from dynamo.api.buckets import BucketService
from dynamo.core import watch_limits as limits
from dynamo.core.users.permissions import Permission
from dynamo.errors import NotReady
from dynamo.features.watches.api import service
from dynamo.http.server import connection, sender
from dynamo.net.open_files import ClientFileBudget
from tests.support.http_client import connected, serving
from tests.support.watch_client import values_of, watching
from tests.unit.http import nodes
from tests.unit.http.authenticated import ADMIN, front_end
from tests.unit.http.nodes import add_members, running, until

B = "/buckets/b"
MULTI = "/types/multi/buckets/b"
JSON = {"Content-Type": "application/json"}
FORMATS = ["application/x-ndjson", "text/event-stream"]
READ = (Permission.GET, "default", "b")
LIST = (Permission.LIST_KEYS, "default", "b")


class Store:
    """A server, and a connection for ordinary requests."""

    def __init__(self, server, client, node=None):
        self.server = server
        self.client = client
        self.node = node
        self.watches = server._streams

    def watch(self, query, headers=None, bucket=B):
        return watching(f"http://127.0.0.1:{self.server.port}{bucket}/watch?{query}", headers)

    async def status(self, query, headers=None, bucket=B):
        async with self.watch(query, headers, bucket) as stream:
            return stream.status

    async def send(self, method, path, document):
        response = await self.client.ask(method, path, JSON, json.dumps(document).encode())
        assert response.status < 300, response

    async def read(self, path):
        return json.loads((await self.client.get(path)).body)

    async def metrics(self):
        lines = (await self.client.get("/metrics")).text.splitlines()
        samples = [line.rpartition(" ") for line in lines if line.startswith("dynamo_")]
        return {name.removeprefix("dynamo_"): float(value) for name, _, value in samples}

    async def datatype_bucket(self, kind):
        await self.node.bucket_types.create(kind.encode(), {"datatype": kind})
        await self.node.bucket_types.activate(kind.encode())
        return f"/types/{kind}/buckets/b"


@asynccontextmanager
async def serving_store(node, **options):
    async with serving(node, **options) as server, connected(server) as client:
        yield Store(server, client, node)


@pytest.fixture
async def store(node):
    async with serving_store(node) as store:
        yield store


@pytest.fixture
async def users():
    async with front_end() as users:
        yield users


@pytest.fixture
def secured(users):
    return Store(users.server, users.client)


@pytest.fixture
def quick_ticks(monkeypatch):
    monkeypatch.setattr(service, "TICK_S", 0.002)


def request_for(query, version="1.1", headers=""):
    return f"GET {B}/watch?{query} HTTP/{version}\r\nHost: localhost\r\n{headers}\r\n".encode()


def keys_query(count):
    return "&".join(f"key=k{number}" for number in range(count))


# -- states --------------------------------------------------------------------------------------


@pytest.mark.parametrize("media_type", FORMATS)
async def test_watch_of_keys_sends_initial_and_later_states(store, media_type):
    await store.client.put(f"{B}/keys/ann", b"two\nlines")
    async with store.watch("key=ann&key=bob&key=ann", {"Accept": media_type}) as stream:
        assert stream.headers["Content-Type"] == f"{media_type}; charset=utf-8"
        assert "X-Dynamo-Warning" not in stream.headers
        absent = (await store.client.get(f"{B}/keys/bob")).headers["x-dynamo-context"]
        assert sorted(await stream.initial(), key=lambda event: event["key"]) == [
            {"key": "ann", **await store.read(f"{B}/keys/ann/versions")},
            {"key": "bob", "values": [], "context": absent, "clock": {}},
        ]
        for path in (f"{B}/keys/anna", f"{MULTI}/keys/bob", "/buckets/c/keys/bob", f"{B}/keys/bob"):
            await store.client.put(path, path.encode())
        assert await stream.next() == {"key": "bob", **await store.read(f"{B}/keys/bob/versions")}
        await store.client.ask("DELETE", f"{B}/keys/ann")
        deletion = await stream.next()
        assert (deletion["key"], deletion["values"]) == ("ann", [])


@pytest.mark.parametrize("media_type", FORMATS)
@pytest.mark.parametrize(("prefix", "keys"), [("a/", ["a/1", "a/2"]), ("", ["a/1", "a/2", "b"])])
async def test_watch_of_prefix_sends_existing_and_new_keys(store, media_type, prefix, keys):
    for key in ("a%2F1", "a%2F2", "a%2Fdeleted", "b"):
        await store.client.put(f"{B}/keys/{key}")
    await store.client.ask("DELETE", f"{B}/keys/a%2Fdeleted")
    async with store.watch(f"prefix={prefix}", {"Accept": media_type}) as stream:
        assert sorted(event["key"] for event in await stream.initial()) == keys
        await store.client.put("/buckets/bb/keys/a%2F3", b"other")
        await store.client.put(f"{B}/keys/a%2F3", b"new")
        event = await stream.next()
        assert (event["key"], values_of(event)) == ("a/3", ["new"])


@pytest.mark.parametrize("media_type", FORMATS)
async def test_watches_of_one_key_each_get_their_own_form_on_one_line(store, media_type):
    path = f"{B}/keys/k"
    accept = {"Accept": media_type}
    async with (
        store.watch("key=k", accept) as as_text,
        store.watch("prefix=&json=true", accept) as as_json,
    ):
        await as_text.initial()
        await as_json.initial()
        pretty = '{\r\n  "a": [\r1,\n\n"\\n\u2028"]\n}\n'
        await store.client.ask("PUT", path, JSON, pretty.encode())
        assert values_of(await as_text.next()) == [pretty]
        event = await as_json.next()
        assert event == {"key": "k", **await store.read(f"{path}/versions?json=true")}
        assert event["values"][0]["json"] == {"a": [1, "\n\u2028"]}
    assert await store.status("key=k&json=yes") == 400


async def test_context_of_an_event_resolves_its_siblings(store):
    for value in (b"milk", b"tea"):
        await store.client.put(f"{MULTI}/keys/k", value)
    async with store.watch("key=k", bucket=MULTI) as stream:
        [event] = await stream.initial()
        assert values_of(event) == ["milk", "tea"]
        merged = {"value": "both", "context": event["context"]}
        await store.send("PUT", f"{MULTI}/keys/k/versions", merged)
        assert values_of(await stream.next()) == ["both"]


async def test_consistent_bucket_is_watched(store):
    await store.node.bucket_types.create(b"exact", {"consistent": True})
    await store.node.bucket_types.activate(b"exact")
    bucket = "/types/exact/buckets/b"
    async with store.watch("key=k", bucket=bucket) as stream:
        await stream.initial()
        await store.client.put(f"{bucket}/keys/k", b"1", If_None_Match="*")
        event = await stream.next()
        await store.send(
            "PUT", f"{bucket}/keys/k/versions", {"value": "2", "context": event["context"]}
        )
        assert (values_of(event), values_of(await stream.next())) == (["1"], ["2"])


@pytest.mark.parametrize("query", ["key=%FF%00+%26", "prefix=%FF"])
async def test_binary_keys_and_values_are_sent_in_base64(store, query):
    await store.client.put(f"{B}/keys/%FF%00%20%26", b"\xfe")
    async with store.watch(query) as stream:
        [event] = await stream.initial()
        assert (event["key_base64"], event["values"][0]["value_base64"]) == ("/wAgJg==", "/g==")
        assert "key" not in event


async def test_expiry_is_reported(store, monkeypatch):
    await store.client.put(f"{B}/keys/k?ttl_s=0.05")
    async with store.watch("key=k") as stream:
        [event] = await stream.initial()
        assert event["values"][0]["ttl_s"] == 0.05
        monkeypatch.setattr(nodes, "STARTED_AT_MS", nodes.STARTED_AT_MS + 50)
        event = await stream.next()
        assert (event["values"], event["expired"]) == ([], True)


@pytest.mark.parametrize(
    ("kind", "update"),
    [
        ("counter", 5),
        ("set", {"add_all": ["a", "ü\n"]}),
        ("gset", {"add": "a"}),
        ("hll", {"add_all": ["a", "b"]}),
        ("map", {"update": {"n_counter": 1, "m_map": {"update": {"r_register": "x"}}}}),
    ],
)
async def test_data_type_has_the_form_of_a_read(store, kind, update):
    bucket = await store.datatype_bucket(kind)
    async with store.watch("key=k", bucket=bucket) as stream:
        absent = (await store.client.get(f"{bucket}/keys/k")).headers["x-dynamo-context"]
        assert await stream.initial() == [
            {"key": "k", "values": [], "context": absent, "clock": {}}
        ]
        await store.send("POST", f"{bucket}/datatypes/k", update)
        event = await stream.next()
        assert event.pop("modified_at_ms") > 0
        assert event == {
            "key": "k",
            "clock": {"n1": 1},
            "context": (await store.client.get(f"{bucket}/keys/k")).headers["x-riak-vclock"],
            **await store.read(f"{bucket}/datatypes/k"),
        }


@pytest.mark.parametrize(
    ("kind", "addition", "name", "empty"),
    [("set", {"add": "a"}, "a", []), ("map", {"update": {"a_flag": "enable"}}, "a_flag", {})],
)
async def test_context_of_a_data_type_removes_only_what_it_has_seen(
    store, kind, addition, name, empty
):
    bucket = await store.datatype_bucket(kind)
    path = f"{bucket}/datatypes/k"
    await store.send("POST", path, addition)
    async with store.watch("key=k", bucket=bucket) as stream:
        [first] = await stream.initial()
        await store.send("POST", path, addition)
        second = await stream.next()
        await store.send("POST", path, {"remove": name, "context": first["context"]})
        assert name in (await store.read(path))["value"]
        await store.send("POST", path, {"remove": name, "context": second["context"]})
        while (event := await stream.next())["value"]:
            pass
        assert event["value"] == empty


@pytest.mark.parametrize("value", [b"x" * 70_000, b"\x01" * 20_000], ids=["long", "escaped"])
async def test_large_value_is_announced_without_content_or_context(store, value):
    async with store.watch("key=k") as stream:
        await stream.initial()
        for count in (1, 2):
            await store.client.put(f"{B}/keys/k", value + b"%d" % count)
            assert await stream.next() == {"key": "k", "too_large": True, "clock": {"n1": count}}
        await store.client.put(f"{B}/keys/k", b"x" * 60_000)
        assert values_of(await stream.next()) == ["x" * 60_000]


@pytest.mark.parametrize("media_type", FORMATS)
async def test_stream_declares_utf_8_and_escapes_unicode_line_breaks(store, media_type):
    text = "Å\x85\u2028\u2029"
    await store.client.put(f"{B}/keys/%E2%80%A8", text.encode())
    async with store.watch("prefix=", {"Accept": media_type}) as stream:
        assert stream.response.charset == "utf-8"
        while b"key" not in (raw := await stream.response.content.readline()):
            pass
    [line] = raw.decode().splitlines()
    event = json.loads(line.removeprefix("data:"))
    assert (event["key"], values_of(event)) == ("\u2028", [text])


async def test_large_collection_is_announced_without_its_members(store):
    bucket = await store.datatype_bucket("set")
    path = f"{bucket}/datatypes/k"
    await store.send("POST", path, {"add_all": [f"member-{number}" for number in range(3000)]})
    async with store.watch("key=k", bucket=bucket) as stream:
        assert await stream.initial() == [{"key": "k", "too_large": True, "clock": {"n1": 1}}]
        await store.send("POST", path, {"add": "another"})
        assert await stream.next() == {"key": "k", "too_large": True, "clock": {"n1": 2}}


# -- failures ------------------------------------------------------------------------------------


async def test_key_whose_quorum_fails_gets_an_error_and_then_its_state(store):
    await store.client.put(f"{B}/keys/k", b"v")
    await store.send("PUT", f"{B}/props", {"props": {"n_val": 2}})
    async with store.watch("key=k") as stream:
        [event] = await stream.initial()
        code = (await store.read(f"{B}/keys/k/versions"))["code"]
        assert (event.keys(), event["code"]) == ({"key", "code", "error"}, code)
        await store.send("PUT", f"{B}/props", {"props": {"n_val": 1}})
        assert values_of(await stream.next()) == ["v"]


async def test_failed_listing_is_reported_and_followed_by_synced(store, monkeypatch):
    async def fail(*_args, **_options):
        raise NotReady("no listing")
        yield

    with monkeypatch.context() as patches:
        patches.setattr(BucketService, "list_keys", fail)
        async with store.watch("prefix=") as stream:
            assert await stream.next() == {"code": "not-ready", "error": "no listing"}
            patches.undo()
            assert await stream.initial() == []


async def test_cut_off_node_names_its_peer_and_marks_incomplete_results(store, quick_ticks):
    add_members(store.node, n2=tuple(range(7)))
    await store.client.put(f"{B}/keys/k", b"v")
    async with store.watch("key=k") as stream:
        [event] = await stream.initial()
        assert (values_of(event), event["primaries"]) == (["v"], 0)
        while await stream.event() != {"unreachable": ["n2"]}:
            pass
    async with store.watch("prefix=") as stream:
        while "key" in (event := await stream.next()):
            pass
        assert event == {"synced": True, "partial": True}


async def test_idle_watch_gets_heartbeats_and_outlasts_the_idle_timeout(
    store, quick_ticks, monkeypatch
):
    monkeypatch.setattr(connection, "IDLE_S_MAX", 0.1)
    async with store.watch("key=k") as stream:
        await stream.initial()
        assert [await stream.event() for _ in range(4)] == [{"unreachable": []}] * 4


async def test_stopping_node_ends_its_watches(store):
    async with store.watch("key=k") as stream:
        await stream.initial()
        stopping = asyncio.create_task(store.server.stop())
        assert (await stream.last())["code"] == "not-ready"
        await stopping
    await store.server.start()
    assert await store.status("key=k") == 200


async def test_node_that_has_not_joined_rejects_watches():
    async with running(joins=False) as node, serving_store(node) as store:
        assert await store.status("key=k") == 503


# -- requests ------------------------------------------------------------------------------------


@pytest.mark.parametrize("method", ["GET", "HEAD"])
async def test_invalid_request_is_rejected(store, method):
    statuses = {
        f"{B}/watch": 400,
        f"{B}/watch?keys=a": 400,
        f"{B}/watch?key=": 400,
        f"{B}/watch?key=a&prefix=a": 400,
        f"{B}/watch?prefix=a&prefix=b": 400,
        f"{B}/watch?key=a&start=a": 400,
        f"{B}/watch?start=a&start=b": 400,
        f"{B}/watch?start=b&end=a": 400,
        f"{B}/watch?prefix=a&start=b": 400,
        f"{B}/watch?start=a&index=user_bin": 400,
        f"{B}/watch?end={'k' * 8193}": 400,
        f"{B}/watch?key={'k' * 8193}": 400,
        f"{B}/watch?prefix={'k' * 8193}": 400,
        f"{B}/watch?{keys_query(257)}": 400,
        f"/buckets/{'b' * 8193}/watch?key=k": 400,
        "/types/unknown/buckets/b/watch?key=k": 404,
        "/types/asleep/buckets/b/watch?key=k": 404,
    }
    assert {path: (await store.client.ask(method, path)).status for path in statuses} == statuses
    assert store.watches.stream_count == 0


async def test_unused_parameter_gets_a_warning(store):
    async with store.watch("key=k&timeout=1") as stream:
        assert "ignored-parameter" in stream.headers["X-Dynamo-Warning"]


async def test_head_opens_no_watch_and_keeps_the_connection(store):
    response = await store.client.ask("HEAD", f"{B}/watch?key=k")
    assert (response.status, response.headers["content-type"]) == (
        200,
        f"{FORMATS[0]}; charset=utf-8",
    )
    assert (await store.metrics())["watches"] == 0


async def test_http_1_0_gets_lines_without_chunks(store):
    reader = store.client.reader
    store.client.writer.write(request_for("key=k", "1.0", "Connection: keep-alive\r\n"))
    head = await reader.readuntil(b"\r\n\r\n")
    assert b"Connection: close" in head
    assert b"chunked" not in head
    assert json.loads(await reader.readline())["key"] == "k"
    assert json.loads(await reader.readline()) == {"synced": True}


@pytest.mark.parametrize("media_type", FORMATS)
async def test_stream_is_not_compressed_cached_or_buffered(store, media_type):
    async with store.watch("key=k", {"Accept": media_type, "Accept-Encoding": "gzip"}) as stream:
        assert len(await stream.initial()) == 1
        assert "Content-Encoding" not in stream.headers
        assert stream.headers["X-Accel-Buffering"] == "no"
        assert stream.headers.getall("Cache-Control") == ["no-store, no-transform"]


async def test_only_allowed_origins_can_watch():
    shop = "https://shop.example"
    async with running(http_origins=(shop,)) as node, serving_store(node) as store:
        headers = {"Origin": shop, "Sec-Fetch-Site": "cross-site", "Accept": FORMATS[1]}
        async with store.watch("key=k", headers) as stream:
            assert len(await stream.initial()) == 1
            assert stream.headers["Access-Control-Allow-Origin"] == shop
        async with store.watch("key=k", headers | {"Origin": "https://other.example"}) as stream:
            assert stream.status == 403
            assert "Access-Control-Allow-Origin" not in stream.headers


# -- limits --------------------------------------------------------------------------------------


async def test_watch_can_name_256_keys(store):
    async with store.watch(keys_query(256)) as stream:
        assert len({event["key"] for event in await stream.initial()}) == 256


async def test_watch_ends_when_its_prefix_has_too_many_keys(store, monkeypatch):
    monkeypatch.setattr(limits, "RANGE_KEYS_MAX", 2)
    for key in "ab":
        await store.client.put(f"{B}/keys/{key}")
    async with store.watch("prefix=") as stream:
        assert len(await stream.initial()) == 2
        await store.client.put(f"{B}/keys/c")
        event = await stream.last()
        assert "more than 2 keys" in event["error"]
    async with store.watch("prefix=") as stream:
        assert await stream.last() == event


@pytest.mark.parametrize(
    ("limit", "value"), [("FOLLOWED_KEYS_MAX", 2), ("SHOWN_KEYS_MAX", 2), ("NAMES_BYTES_MAX", 20)]
)
async def test_node_rejects_watches_while_it_follows_too_many_keys(
    store, monkeypatch, limit, value
):
    monkeypatch.setattr(limits, limit, value)
    async with store.watch(keys_query(2)) as stream:
        await stream.initial()
        response = await store.client.get(f"{B}/watch?key=other")
        assert (response.status, response.headers["x-dynamo-error"]) == (503, "overloaded")
    await until(lambda: not store.watches.stream_count)
    assert await store.status("key=other") == 200


async def test_growing_prefix_ends_at_the_limit_of_its_node(store, monkeypatch):
    monkeypatch.setattr(limits, "FOLLOWED_KEYS_MAX", 2)
    async with store.watch("prefix=") as stream:
        await stream.initial()
        for key in "abc":
            await store.client.put(f"{B}/keys/{key}")
        assert (await stream.last())["code"] == "overloaded"
    assert (await store.metrics())["watches_ended_total"] == 1


@pytest.mark.parametrize(
    ("streams_max", "own_connections", "accepted"), [(3, 9, 3), (99, 0, 2), (99, 5, 7)]
)
async def test_watches_leave_connections_for_requests(
    node, monkeypatch, streams_max, own_connections, accepted
):
    monkeypatch.setattr(limits, "WATCHES_MAX", streams_max)
    budget = ClientFileBudget(4, 16, own_connections)
    async with serving_store(node, clients=budget) as store, AsyncExitStack() as stack:
        for _ in range(accepted):
            stream = await stack.enter_async_context(store.watch("key=k"))
            await stream.initial()
        response = await store.client.get(f"{B}/watch?key=k")
        assert (response.status, f"limit: {accepted}" in response.text) == (503, True)
        async with connected(store.server) as other:
            assert (await other.put(f"{B}/keys/k")).status == 204


async def test_burst_of_writes_is_merged_into_few_events(store):
    loop = asyncio.get_running_loop()
    async with store.watch("key=k") as stream:
        await stream.initial()
        began_s = loop.time()
        for number in range(100):
            await store.client.put(f"{B}/keys/k", b"%d" % number)
        count = 1
        while values_of(await stream.next()) != ["99"]:
            count += 1
        assert count <= 2 + 20 * (loop.time() - began_s)


async def test_client_that_never_reads_is_disconnected(store, monkeypatch):
    monkeypatch.setattr(sender, "SEND_S_MAX", 0.05)
    for number in range(20):
        await store.client.put(f"{B}/keys/k{number}", b"x" * 60_000)
    store.server._listener.sockets[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    with socket.create_connection(("127.0.0.1", store.server.port)) as stalled:
        stalled.sendall(request_for("prefix="))
        await until(lambda: store.watches.stream_count)
        await until(lambda: not store.watches.stream_count)
    assert (await store.metrics())["watched_keys"] == 0


async def test_idle_watch_keeps_neither_its_request_nor_its_last_event(store):
    padding = "x" * 40_000
    await store.client.put(f"{B}/keys/k", padding.encode())
    count = 20
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(connected(store.server)) for _ in range(count)]
        tracemalloc.start()
        stack.callback(tracemalloc.stop)
        for client in clients:
            headers = f"Cookie: {padding}\r\nAccept: {padding}\r\n"
            client.writer.write(request_for(f"key=k&_={padding}", headers=headers))
            await client.reader.readuntil(b"synced")
        gc.collect()
        assert tracemalloc.get_traced_memory()[0] / count < len(padding) / 2


# -- logins --------------------------------------------------------------------------------------


async def test_watch_needs_a_login_and_grants_on_its_bucket(users, secured):
    reader = await users.user(READ)
    lister = await users.user(LIST)
    both = await users.user(READ, LIST)
    for query, statuses in (
        ("key=k", [401, 200, 403, 200]),
        ("prefix=", [401, 403, 403, 200]),
        ("prefix=false", [401, 403, 403, 200]),
        ("%70refix=a", [401, 403, 403, 200]),
    ):
        logins = (None, reader, lister, both)
        assert [await secured.status(query, login) for login in logins] == statuses, query
    assert await secured.status("key=k", both, "/buckets/other") == 403
    assert await secured.status("key=k", both, MULTI) == 403


def revocation(grant):
    return {"revoke": [dict(zip(("permission", "bucket_type", "bucket"), grant, strict=True))]}


@pytest.mark.parametrize(
    ("query", "method", "change"),
    [
        ("key=k", "POST", revocation(READ)),
        ("prefix=", "POST", revocation(READ)),
        ("prefix=", "POST", revocation(LIST)),
        ("key=k", "POST", {"generate_password": True}),
        ("key=k", "DELETE", {}),
    ],
)
async def test_watch_ends_when_its_user_loses_access(users, secured, query, method, change):
    ann = await users.user(READ, LIST, name="ann")
    bob = await users.user(READ, LIST)
    async with secured.watch(query, ann) as revoked, secured.watch(query, bob) as kept:
        await revoked.initial()
        await kept.initial()
        await users.change(method, "ann", **change)
        await users.client.put(f"{B}/keys/k", b"secret", **ADMIN)
        assert (await revoked.next())["code"] == "permission-denied"
        assert await revoked.event() is None
        assert values_of(await kept.next()) == ["secret"]


async def test_watch_of_keys_survives_unrelated_changes_of_its_user(users, secured):
    async with secured.watch("key=k", await users.user(READ, LIST, name="ann")) as stream:
        await stream.initial()
        await users.change("POST", "ann", **revocation(LIST))
        await users.change("POST", "ann", generate_password=True, keep_old_password=True)
        await users.client.put(f"{B}/keys/k", b"v", **ADMIN)
        assert values_of(await stream.next()) == ["v"]


@pytest.mark.parametrize("requests_per_s", [1, 2])
async def test_opening_counts_each_key_towards_the_rate_limit(users, secured, requests_per_s):
    login = await users.user(READ, requests_per_s=requests_per_s)
    async with secured.watch(keys_query(200), login) as stream:
        assert len(await stream.initial()) == 200
        async with secured.watch("key=k", login) as rejected:
            assert rejected.status == 429
            assert int(rejected.headers["Retry-After"]) > 100 / requests_per_s
        await users.client.put(f"{B}/keys/k0", b"v", **ADMIN)
        assert values_of(await stream.next()) == ["v"]


# -- statistics ----------------------------------------------------------------------------------


async def test_watch_holds_no_seat_and_counts_no_hit_or_latency(store):
    async def read_statistics():
        metrics = await store.metrics()
        return [
            metrics[name] for name in ("read_hits_total", "read_misses_total", "get_seconds_count")
        ]

    await store.client.put(f"{B}/keys/k0")
    async with store.watch(keys_query(50)) as stream:
        await stream.initial()
        assert store.server.dispatcher.admission.in_flight == 0
        assert await read_statistics() == [0, 0, 0]
    await store.client.get(f"{B}/keys/k0")
    assert await read_statistics() == [1, 0, 1]


async def test_metrics_and_traffic_report_count_open_watches(store):
    async with store.watch("key=a&key=b") as first, store.watch("key=a") as second:
        await first.initial()
        await second.initial()
        metrics = await store.metrics()
        assert (metrics["watches"], metrics["watched_keys"]) == (2, 2)
        assert metrics["watch_events_total"] >= 5
        assert metrics["watch_reads_total"] >= 2
        assert (await store.read("/admin/traffic"))["watches"] == 2
    await until(lambda: not store.watches.stream_count)
    assert (await store.metrics())["watched_keys"] == 0
