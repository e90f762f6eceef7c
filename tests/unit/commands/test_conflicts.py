"""`dynamo keys --conflicts`."""

import asyncio
import json

from dynamo import Client, SyncClient
from dynamo.commands.conflicts import _ConflictPrinter
from dynamo.core.bulk.bulk import BYTES_MAX
from dynamo.features.dumps.commands import dump_requests
from tests.support.http_client import serving
from tests.unit.commands.asked import FakeNode
from tests.unit.commands.running import run
from tests.unit.http.nodes import running

TWO_VALUES = {"status": 300, "values": [{"value": "a"}, {"value": "b"}]}
UNMET = {
    "code": "quorum-not-met",
    "status": 503,
    "error": "R-value unsatisfied: 1/2",
    "definite": True,
}


def stores(node, results):
    node.reports("/buckets/b/props", {"props": {"allow_mult": True}})
    listing = json.dumps({"keys": list(results)}) + '{"keys":[]}'
    node.says("GET /buckets/b/keys", body=listing.encode())
    answer = {"failed": 0, "results": [{"key": key} | one for key, one in results.items()]}
    node.says("POST /buckets/b/bulk/get", body=json.dumps(answer).encode())


async def test_large_and_unprintable_keys_are_listed_but_counters_are_not():
    async with running() as alone, serving(alone) as server:
        node = FakeNode(url=f"http://127.0.0.1:{server.port}")
        async with Client(node.url) as client:
            bucket = client.bucket("b")
            await bucket.set_properties({"allow_mult": True})
            await bucket.put("single", b"x")
            for _ in range(2):
                await bucket.put(b"\xff\n", b"identical")
                await bucket.put("large", bytes(BYTES_MAX // 2 + 1))
                await bucket.counter("counter").increment(1)
        done = await run(node, "keys", "b", "--conflicts")
        assert (done.exit_code, done.stderr) == (0, "checked 4 keys: 2 with conflicts\n")
        assert sorted(done.stdout.splitlines()) == ['"\\udcff\\n"', "large"]
        done = await run(node, "keys", "b", "--conflicts", "--json", "-r", "all")
        assert sorted(json.loads(done.stdout)) == ["large", "\udcff\n"]
        done = await run(node, "keys", "b", "--conflicts", "--json", "--prefix", "s")
        assert json.loads(done.stdout) == []

        def resolve_all():
            with SyncClient(node.url) as client:
                bucket = client.bucket("b")
                for key, found in bucket.list_conflicts():
                    bucket.put(key, b"merged", context=found.context)
                return list(bucket.list_conflicts())

        assert await asyncio.to_thread(resolve_all) == []


async def test_unreadable_key_is_reported_and_fails_the_command(node):
    stores(node, {"lost": UNMET, "k": TWO_VALUES, "deleted": {"status": 404}})
    node.says("GET /buckets/b/keys/lost", status=503)
    done = await run(node, "keys", "b", "--conflicts")
    assert (done.exit_code, done.stdout) == (1, "k\n")
    assert "cannot read lost: too few replicas responded" in done.stderr
    assert "checked 2 keys: 1 with conflicts" in done.stderr


async def test_truncated_listing_fails(node):
    stores(node, {"k": TWO_VALUES})
    node.says("GET /buckets/b/keys", body=b'{"keys":["k"]}')
    done = await run(node, "keys", "b", "--conflicts")
    assert (done.exit_code, "checked" in done.stderr) == (1, False)


async def test_partial_listing_needs_allow_partial(node):
    stores(node, {"k": TWO_VALUES})
    node.says("GET /buckets/b/keys", body=b'{"keys":["k"]}{"keys":[],"partial":true}')
    await run(node, "keys", "b", "--conflicts")
    assert not any("allow_partial" in query for _, _, query, *_ in node.asked)
    done = await run(node, "keys", "b", "--conflicts", "--allow-partial")
    assert (done.exit_code, done.stdout, done.stderr.count("partial")) == (0, "k\n", 1)


async def test_needs_no_permission_for_properties(node):
    stores(node, {"k": TWO_VALUES})
    node.says("GET /buckets/b/props", status=403)
    done = await run(node, "keys", "b", "--conflicts")
    assert (done.exit_code, done.stdout) == (0, "k\n")


async def test_bucket_without_siblings_is_explained_without_a_scan(node):
    node.reports("/buckets/b/props", {"props": {"allow_mult": False}})
    done = await run(node, "keys", "b", "--conflicts", "--json")
    assert (done.exit_code, done.stdout, len(node.asked)) == (0, "[]\n", 1)
    assert "cannot have conflicts: it has allow_mult=false" in done.stderr


async def test_index_option_is_rejected(node):
    assert (await run(node, "keys", "b", "--conflicts", "--index", "n_int=1")).exit_code == 2


def test_progress_bar_stops_at_100_percent(monkeypatch):
    shown = []
    monkeypatch.setattr(dump_requests.ProgressLine, "show", lambda _, text: shown.append(text))
    printer = _ConflictPrinter(4, as_json=False)
    printer.show_progress(2)
    printer.show_progress(5)
    assert shown == [
        "[##########          ] 50%, 2 keys, 0 with conflicts",
        "[####################] 100%, 5 keys, 0 with conflicts",
    ]
