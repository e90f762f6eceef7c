"""Programs for plain values, missing keys, conditions, siblings, bulk calls and data types."""

import asyncio
from functools import partial

from dynamo import JSON, TEXT, Client, Increment, Members, Put, Session


def plain_values(run):
    document = {"name": run.text(), "sizes": [run.number(), run.rng.random(), None, True]}
    for name, bucket, value in (
        ("bytes", run.bucket(), run.rng.randbytes(12)),
        ("text", run.bucket(codec=TEXT), run.text()),
        ("JSON", run.bucket(codec=JSON), document),
        ("tuple and integer key", run.bucket(codec=JSON), {run.number(): (1, 2)}),
    ):
        key = run.text()
        run.write(f"put {name}", bucket.put, key, value)
        run.step(f"get {name}", bucket.get, key)
        run.write(f"update {name}", bucket.update, key, lambda old: old)
        run.write(f"put an object as {name}", bucket.put, key, object())
        run.write(f"delete {name}", bucket.delete, key)
    notes, session = run.bucket(codec=TEXT), Session()
    run.write("put_returning", notes.put_returning, "k", run.text(), session=session)
    run.step("session", notes.get, "k", r=1, session=session)
    run.step("undecodable", run.bucket(codec=JSON).get, "k")
    run.step("empty key", notes.get, "")
    run.step("unknown option", notes.get, "k", quorum=2)
    run.step("impossible quorum", notes.get, "k", r=9)
    run.write("failing function", notes.update, "k", lambda old: old + 1)


def missing_keys(run):
    for kind in ("default", "siblings", "consistent"):
        bucket, key = run.bucket(kind, codec=JSON), run.word()
        write = partial(run.write, bucket_type=kind)
        for attribute in ("value", "exists", "etag", "ttl_s", "siblings"):
            run.step(f"{kind} {attribute}", getattr, bucket.get(key), attribute)
        run.step(f"{kind} GET", run.http, "GET", key, bucket_type=kind)
        run.step(f"{kind} DELETE", run.http, "DELETE", key, bucket_type=kind)
        write(f"{kind} delete", bucket.delete, key)
        write(f"{kind} touch", bucket.touch, key, ttl_s=3600)
        write(f"{kind} skipped update", bucket.update, key, lambda old: old)
        write(f"{kind} update", bucket.update, key, lambda old: [old])
        write(f"{kind} get_or_load", bucket.get_or_load, run.word(), run.number)


def conditions(run):
    for kind in ("default", "siblings", "consistent"):
        bucket, key = run.bucket(kind, codec=JSON), run.word()
        write = partial(run.write, bucket_type=kind)
        missing = bucket.get(key)
        write(f"{kind} require a value", bucket.put, key, 0, if_match="*")
        write(f"{kind} create", bucket.put, key, run.number(), if_none_match=True)
        write(f"{kind} create again", bucket.put, key, 0, if_none_match=True)
        write(f"{kind} no longer missing", bucket.put, key, 0, if_match=missing)
        found = bucket.get(key)
        write(f"{kind} current read", bucket.put, key, -run.number(), if_match=found)
        write(f"{kind} stale read", bucket.put, key, 0, if_match=found)
        write(f"{kind} stale ETag", bucket.put, key, 0, if_match=found.etag)
        write(f"{kind} stale delete", bucket.delete, key, if_match=found)
        write(f"{kind} update", bucket.update, key, lambda old: old - 1, conditional=True)
        write(f"{kind} delete", bucket.delete, key, if_match=bucket.get(key))
    bucket = run.bucket(codec=JSON)
    etag = bucket.get("new").etag
    run.write("ETag of a missing key", bucket.put, "new", 1, if_match=etag)
    run.write("stale ETag of a missing key", bucket.put, "new", 2, if_match=etag)
    bucket.put("bulk", 1)
    (found,) = bucket.get_many(["bulk"])
    run.write("ETag of a bulk read", bucket.put, "bulk", 2, if_match=found.etag)


def http_requests(run):
    key, body = run.word(), run.text().encode()
    for name, method, sent, headers in (
        ("create", "PUT", body, {"If-None-Match": "*", "X-Riak-Meta-Author": run.word()}),
        ("create again", "PUT", b"other", {"If-None-Match": "*"}),
        ("wrong ETag", "PUT", b"other", {"If-Match": '"wrong"'}),
        ("read", "GET", None, {}),
        ("wrong media type", "GET", None, {"Accept": "image/png"}),
        ("replace", "POST", body, {"X-Riak-Index-Age_int": str(run.number())}),
        ("delete", "DELETE", None, {}),
        ("read a deleted key", "GET", None, {}),
    ):
        run.write(name, partial(run.http, method), key, sent, headers)


def siblings(run):
    scores, best = (
        run.bucket("siblings", codec=JSON),
        run.bucket("siblings", codec=JSON, resolve=max),
    )
    write = partial(run.write, bucket_type="siblings")
    for sign in (1, -1):
        write(f"put {sign}", scores.put, "k", sign * run.number())
        scores.put("same", 7)
    run.step("conflict", lambda: scores.get("k").value)
    run.step("identical", lambda: scores.get("same").value)
    write("update without a resolver", scores.update, "k", lambda old: old + 1)
    write("update", best.update, "k", lambda old: old + 1)


def expiry(run):
    sessions = run.bucket(codec=TEXT)
    run.write("put", sessions.put, "k", run.text(), ttl_s=3600)
    run.write("touch", sessions.touch, "k", ttl_s=3600 * run.number())
    run.write("keep", sessions.update, "k", str.upper, keep_ttl=True)
    run.write("reset", sessions.update, "k", str.lower)


def bulk_calls(run):
    stock, items = run.bucket(codec=JSON), {run.text(): run.number() for _ in range(4)}
    run.step("put_many", stock.put_many, items)
    run.step("partial failure", stock.put_many, [Put("tea", 2, ttl_s=3600), ("", 1)])
    run.step("get_many", stock.get_many, [*items, "tea", "missing"])
    run.step("stored", run.bucket().get_many, items)
    run.step("list_keys", lambda: sorted(stock.list_keys()))
    run.step("delete_many", stock.delete_many, [*items, "missing"])


def data_types(run):
    visits, cart = run.bucket("counter").counter("k"), run.bucket("set").set("k")
    user = run.bucket("map").map("k")
    run.step("missing", lambda: [visits.get(), cart.get(), user.get()])
    run.step("increment", visits.increment, run.number())
    run.step("add", cart.add, "milk", run.text(), run.text())
    run.step("remove", cart.remove, "milk", "missing")
    run.step("map", user.update, {"a": run.text(), "b": Increment(2), "c": Members(add=["x"])})
    run.step("read", lambda: [visits.get(), cart.get(), user.get()])


def asyncio_client(run):
    async def count(key):
        async with Client([run.url]) as client:
            seats = client.bucket(run.bucket_name, bucket_type="consistent", codec=JSON)
            await seats.put(key, run.number())
            left = await asyncio.gather(*(seats.update(key, lambda n: n - 1) for _ in range(2)))
            return sorted(left)

    run.write("updates", lambda key: asyncio.run(count(key)), "k", bucket_type="consistent")


PROGRAMS = [
    plain_values,
    missing_keys,
    conditions,
    http_requests,
    siblings,
    expiry,
    bulk_calls,
    data_types,
    asyncio_client,
]
