"""Retryable writes over HTTP."""

import json
from uuid import UUID

import pytest

from dynamo.core.ids import Key, encode_key
from dynamo.core.retries.limits import LANES_MAX
from dynamo.core.users.permissions import Permission
from tests.support.http_client import PLAIN, serving_client
from tests.unit.http.authenticated import ADMIN, front_end
from tests.unit.http.nodes import STARTED_AT_MS, running

ONE, MANY, LATEST = (f"/types/{name}/buckets/b/keys/k" for name in ("one", "many", "default"))
CREATE = {"If-None-Match": "*"}
SESSION = {"X-Dynamo-Session": "new"}
WRITES = [
    ("PUT", ONE, {}),
    ("DELETE", ONE, {}),
    ("POST", f"{ONE}/touch?ttl_s=500", {}),
    ("PUT", MANY, {}),
    ("PUT", LATEST, CREATE),
    ("PUT", LATEST, {"If-Match": "*", **SESSION}),
    ("DELETE", MANY, {}),
    ("DELETE", LATEST, {"If-Match": "*"}),
]


@pytest.fixture
async def send(node, client):
    """Sends an attempt of the write that `lane` and `ahead_ms` identify."""
    for name, enabled in (b"one", "consistent"), (b"many", "allow_mult"):
        await node.bucket_types.create(name, {enabled: True, "n_val": 1})
        await node.bucket_types.activate(name)
    now_ms = node.cluster_ms()

    async def send(method, path, number, body=b"", headers=(), *, lane=1, ahead_ms=0):
        key = UUID(int=(now_ms + ahead_ms) << 80 | 7 << 76 | 2 << 62 | lane)
        headers = {**PLAIN, "Idempotency-Key": str(key), **dict(headers)}
        if number is not None:
            headers["X-Dynamo-Attempt"] = str(number)
        return await client.ask(method, path, headers, body)

    return send


def outcome(response):
    return response.status, response.headers.get("x-dynamo-definite")


@pytest.mark.parametrize(("path", "consistent"), [(ONE, True), (LATEST, False)])
async def test_bucket_reports_retry_support(node, client, send, path, consistent):
    before_ms = node.cluster_ms()
    found = json.loads((await client.get(path.replace("keys/k", "retries"))).body)
    assert before_ms <= found.pop("time_ms") <= node.cluster_ms()
    assert found.pop("conflict_policy") == ("consistent" if consistent else "causal")
    assert found == {"supported": True, "consistent": consistent, "window_ms": 30_000}


@pytest.mark.parametrize("number", [1, 2])
async def test_replay_returns_original_version_after_other_writes(client, send, number):
    path, body = f"{ONE}?returnbody=true", b"compressible" * 100
    first = await send("PUT", path, 1, body)
    await client.put(ONE, b"other", If_Match="*")
    await client.ask("POST", f"{ONE}/touch?ttl_s=500")
    await client.ask("DELETE", ONE)
    again = await send("PUT", path, number, body)
    assert (again.status, again.body, again.headers["etag"]) == (200, body, first.headers["etag"])
    assert (await client.get(ONE)).status == 404


@pytest.mark.parametrize(
    ("method", "path", "headers", "status"),
    [
        ("PUT", ONE, {"If-Match": "*"}, 412),
        ("DELETE", ONE, {}, 404),
        ("POST", f"{ONE}/touch?ttl_s=500", {}, 404),
    ],
)
@pytest.mark.parametrize("number", [1, 2])
async def test_late_attempt_cannot_succeed_after_retry_failed(
    client, send, number, method, path, headers, status
):
    assert (await send(method, path, number, b"", headers)).status == status
    await client.put(ONE, b"later")
    assert (await send(method, path, 1, b"", headers)).status == status
    assert (await client.get(ONE)).body == b"later"


async def test_replayed_touch_does_not_affect_later_value(client, send):
    await client.put(ONE)
    for number in 1, 2:
        assert (await send("POST", f"{ONE}/touch?ttl_s=500", number)).status == 204
        assert ("x-dynamo-ttl" in (await client.get(ONE)).headers) == (number == 1)
        await client.put(ONE, If_Match="*")


@pytest.mark.parametrize("suffix", ["?", "?returnbody=true&", "/touch?"])
async def test_replay_reports_remaining_ttl_of_its_version(client, send, suffix):
    body, headers = (b"", {}) if "touch" in suffix else (b"mine", {"If-Match": "*"})

    async def reported_ttl_s(number):
        response = await send("POST", f"{ONE}{suffix}ttl_s=50000", number, body, headers)
        assert response.body == (body if "returnbody" in suffix else b"")
        return float(response.headers["x-dynamo-ttl"])

    await client.put(ONE)
    assert await reported_ttl_s(1) > 5000
    await client.ask("POST", f"{ONE}/touch?ttl_s=5000")
    assert 0 < await reported_ttl_s(2) <= 5000
    await client.put(ONE, If_Match="*")
    assert await reported_ttl_s(3) == 0


@pytest.mark.parametrize("ahead_ms", [0, -(10**7)])
async def test_key_without_attempt_number_is_rejected(client, send, ahead_ms):
    for path in ONE, MANY:
        response = await send("PUT", path, None, b"value", ahead_ms=ahead_ms)
        assert (response.status, "X-Dynamo-Attempt" in response.text) == (400, True)
        assert (await client.get(path)).status == 404


async def test_key_reused_for_different_request_returns_422(send):
    await send("PUT", ONE, 1)
    for different in [
        ("PUT", ONE, 2, b"body"),
        ("PUT", f"{ONE}?ttl_s=500", 2),
        ("PUT", ONE, 2, b"", {"X-Riak-Meta-A": "b"}),
        ("PUT", ONE, 2, b"", {"If-Match": "*"}),
        ("DELETE", ONE, 2, b"", CREATE),
    ]:
        assert (await send(*different)).status == 422


@pytest.mark.parametrize("ahead_ms", [-(10**7), 10**7])
@pytest.mark.parametrize(("method", "path", "headers"), WRITES)
async def test_key_outside_window_is_rejected_with_cluster_time(
    node, client, send, ahead_ms, method, path, headers
):
    before_ms = node.cluster_ms()
    for number, definite in (1, "true"), (2, "false"):
        rejected = await send(method, path, number, b"", headers, ahead_ms=ahead_ms)
        assert outcome(rejected) == (409, definite)
        assert before_ms <= int(rejected.headers["x-dynamo-time"]) <= node.cluster_ms()
    assert (await client.get(path.partition("/touch")[0])).status == 404


@pytest.mark.parametrize("path", [MANY, LATEST])
async def test_late_retry_is_accepted_only_while_its_earlier_attempt_is_visible(
    node, client, send, path
):
    assert (await send("PUT", path, 1, b"first", ahead_ms=-29_000)).status == 204
    node.coordinator.late_attempts._cluster_ms = lambda: node.cluster_ms() + 2000
    assert outcome(await send("PUT", path, 1, b"first", ahead_ms=-29_000)) == (409, "false")
    assert (await send("PUT", path, 2, b"second", ahead_ms=-29_000)).status == 204
    assert (await client.get(path)).body == b"second"
    assert (await client.ask("DELETE", path)).status == 204
    assert outcome(await send("PUT", path, 3, b"third", ahead_ms=-29_000)) == (409, "false")
    assert (await client.get(path)).status == 404


@pytest.mark.parametrize(("method", "path", "headers"), WRITES)
async def test_key_from_before_a_flush_is_rejected(client, send, method, path, headers):
    assert (await client.ask("POST", path.partition("keys/")[0] + "flush")).status == 204
    assert outcome(await send(method, path, 1, b"", headers, ahead_ms=-1000)) == (409, "false")


@pytest.mark.parametrize("path", [MANY, LATEST])
async def test_old_delete_with_a_context_is_rejected(client, send, path):
    await client.put(path)
    context = {"X-Riak-Vclock": (await client.get(path)).headers["x-riak-vclock"]}
    assert (await send("DELETE", path, 1, b"", context, ahead_ms=-(10**7))).status == 409
    assert (await client.get(path)).status == 200


async def test_copy_never_fails_a_condition_that_the_write_met(client, send):
    await send("PUT", MANY, 1, b"", CREATE)
    await client.put(MANY, b"other")
    assert (await send("PUT", MANY, 1, b"", CREATE)).status == 204
    await client.ask("DELETE", MANY)
    await client.put(MANY, b"other")
    assert outcome(await send("PUT", MANY, 1, b"", CREATE)) == (503, "false")
    await send("PUT", LATEST, 2, b"", CREATE)
    assert outcome(await send("PUT", LATEST, 1, b"", CREATE)) == (409, "false")


async def test_malformed_headers_return_400(client, send):
    for number in 0, 256, "x", "1, 2", "9" * 5000:
        assert (await send("PUT", ONE, number)).status == 400
    for key in "", "x", UUID(int=1, version=4):
        assert (await send("PUT", ONE, 1, b"", {"Idempotency-Key": str(key)})).status == 400
    assert (await client.put(ONE, X_Dynamo_Attempt="2")).status == 400


async def test_reused_key_never_acknowledges_another_value(client, send):
    await send("PUT", LATEST, 1, b"first")
    assert outcome(await send("PUT", LATEST, 1, b"second")) == (503, "false")
    assert (await client.get(LATEST)).body == b"first"


async def test_touch_in_an_ordinary_bucket_warns_and_its_retry_is_rejected(client, send):
    await client.put(MANY)
    responses = [await send("POST", f"{MANY}/touch?ttl_s=500", number) for number in (1, 1, 2)]
    assert [*map(outcome, responses)] == [(204, None), (503, "false"), (409, "false")]
    assert responses[0].headers["x-dynamo-warning"].startswith("not-retryable")


@pytest.mark.parametrize("path", [ONE, MANY, LATEST])
async def test_all_copies_and_attempts_of_a_post_create_one_object(client, send, path):
    path = path.removesuffix("/k")
    responses = [await send("POST", path, number, b"pen") for number in (1, 1, 2)]
    [(status, location)] = {(one.status, one.headers["location"]) for one in responses}
    assert (status, (await client.get(location)).body) == (201, b"pen")
    assert (await send("POST", path, 1, b"pen", lane=2)).headers["location"] != location


@pytest.mark.parametrize("path", [ONE, MANY, LATEST])
@pytest.mark.parametrize("headers", [{}, SESSION])
async def test_conditional_retry_succeeds_over_its_own_attempt(client, send, path, headers):
    body = bytes(1_000_000)  # arrives after the headers, which enables the early condition check
    for number in 1, 1, 2, 2:
        assert (await send("PUT", path, number, body, CREATE | headers)).status == 204
    found = await client.get(path)
    assert found.body == body
    unchanged = {"If-Match": found.headers["etag"], **headers}
    for number in 1, 1, 2, 2:
        assert (await send("DELETE", path, number, b"", unchanged, lane=2)).status in (204, 404)
    assert (await client.get(path)).status == 404


async def test_conditional_retry_is_inconclusive_unless_only_its_attempt_is_shown(client, send):
    assert outcome(await send("PUT", MANY, 2, b"", {"If-Match": "*"})) == (409, "false")
    await send("PUT", MANY, 1, b"", CREATE)
    await send("PUT", MANY, 1, b"other", lane=2)
    assert outcome(await send("PUT", MANY, 2, b"", CREATE)) == (409, "false")


async def test_retry_hides_only_its_own_attempts(client, send):
    await client.put(MANY, b"other")
    for number in 1, 2, 3:
        await send("PUT", f"{MANY}?ttl_s=500", number, b"mine")
    shown = (await client.get(MANY, Accept="multipart/mixed")).body
    assert (shown.count(b"\nother"), shown.count(b"\nmine")) == (1, 1)


@pytest.mark.parametrize("path", [MANY, LATEST])
@pytest.mark.parametrize(
    ("method", "headers"), [("PUT", {}), ("DELETE", {}), ("DELETE", {"If-None-Match": '"x"'})]
)
async def test_cancelled_attempt_is_rejected(client, send, path, method, headers):
    await send(method, path, 3, b"", headers)
    context = (await client.get(path)).headers["x-riak-vclock"]
    await client.put(path, b"later", X_Riak_Vclock=context)
    for number in 1, 2:
        assert (await send(method, path, number, b"", headers)).status == 409
    assert (await client.get(path)).body == b"later"


async def test_retry_of_data_type_write_is_rejected(client, send):
    path = "/buckets/b/counters/k"
    json_type = {"Content-Type": "application/json"}
    await client.ask("PUT", "/buckets/b/props", json_type, b'{"props": {"allow_mult": true}}')
    assert (await send("POST", path, 1, b"1")).status == 204
    assert outcome(await send("POST", path, 2, b"1")) == (409, "false")
    for headers in {}, {"If-Match": "*"}:
        assert outcome(await send("DELETE", LATEST, 2, b"", headers)) == (409, "false")
    assert (await client.get(path)).body == b"1"


@pytest.mark.parametrize("path", ["/types/counters/buckets/b/datatypes/k", "/buckets/b/counters/k"])
async def test_resent_increment_is_counted_once(client, send, path):
    json_type = {"Content-Type": "application/json"}
    await client.ask("PUT", "/buckets/b/props", json_type, b'{"props": {"allow_mult": true}}')
    responses = [await send("POST", path, 1, b"7", json_type) for _ in range(2)]
    assert (await client.get(path)).body in (b"7", b'{"type":"counter","value":7}')
    assert [*map(outcome, responses)] == [(204, None), (503, "false")]


@pytest.mark.parametrize(("action", "item"), [("put", {"key": "k", "value": "x"}), ("delete", "k")])
async def test_resent_bulk_write_spares_a_later_write(client, send, action, item):
    path, body = f"/buckets/b/bulk/{action}", json.dumps({"keys": [item]}).encode()
    assert (await send("POST", path, 1, body)).status == 200
    await client.put(LATEST, b"later")
    copies = [await send("POST", path, number, body) for number in (1, 2)]
    assert (await client.get(LATEST)).body == b"later"
    assert [*map(outcome, copies)] == [(503, "false"), (409, "false")]


def numbered(number):
    key = UUID(int=STARTED_AT_MS << 80 | 7 << 76 | 2 << 62)
    return {**PLAIN, "Idempotency-Key": str(key), "X-Dynamo-Attempt": str(number)}


async def test_retry_of_largest_value_fits_within_sibling_limit():
    limits = {"object_bytes_max": 2**20, "siblings_bytes_max": 2**20}
    async with running(**limits) as node, serving_client(node) as client:
        path, body = "/types/multi/buckets/b/keys/k", bytes(2**20 - 100)
        for number in 1, 1, 2:
            assert (await client.ask("PUT", path, numbered(number), body)).status == 204


async def test_replay_requires_the_grants_of_the_request():
    async with front_end() as front:
        path, properties = "/admin/bucket-types/one", b'{"consistent": true}'
        await front.client.ask(
            "PUT", path, {**ADMIN, "Content-Type": "application/json"}, properties
        )
        await front.status("POST", f"{path}/activate", ADMIN)
        writer, stranger = await front.user((Permission.PUT, "one", "b")), await front.user()
        assert await front.status("GET", "/types/one/buckets/b/retries", writer) == 200
        assert await front.status("PUT", ONE, writer | numbered(1)) == 204
        assert await front.status("PUT", ONE, stranger | numbered(2)) == 403
        assert await front.status("PUT", f"{ONE}?returnbody=true", writer | numbered(2)) == 403
        assert await front.status("PUT", ONE, writer | numbered(2)) == 204


async def test_ledger_of_a_hot_key_is_bounded(node, send):
    sizes = []
    for lane in range(LANES_MAX + 2):
        assert (await send("DELETE", ONE, 2, lane=lane, ahead_ms=lane)).status == 404
        sizes.append(len(node.stores.objects.newest_state(encode_key(Key(b"one", b"b", b"k")))))
    assert sizes[-4] < sizes[-3] == sizes[-1]


@pytest.mark.parametrize("bucket", ["/types/counters/buckets/b", "/types/redis/buckets/0"])
async def test_data_type_buckets_do_not_support_retries(client, bucket):
    assert not json.loads((await client.get(f"{bucket}/retries")).body)["supported"]
