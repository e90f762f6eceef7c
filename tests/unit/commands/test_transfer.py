"""`dynamo import` and `dynamo export` against a real node."""

import itertools
import json
import os
from dataclasses import replace
from types import SimpleNamespace

import msgspec
import pytest

from dynamo import TEXT, Client, RateLimited, Value
from dynamo.client.errors import Lost, Unreachable
from dynamo.features.dumps.commands.transfer import importer, retries
from dynamo.features.dumps.commands.transfer.pacing import ImportPacer
from dynamo.features.dumps.commands.transfer.requests import TransferClient
from tests.support.http_client import serving
from tests.unit.commands.running import run
from tests.unit.http.nodes import add_members, running


@pytest.fixture
async def at():
    async with (
        running(object_bytes_max=1000, siblings_bytes_max=9000) as node,
        serving(node) as server,
    ):
        url = f"http://127.0.0.1:{server.port}"
        async with Client([url]) as client:
            yield SimpleNamespace(url=url, node=node, client=client)


@pytest.fixture
def file(tmp_path):
    def write(text):
        (tmp_path / "in").write_text(text)
        return str(tmp_path / "in")

    return write


async def contents(bucket):
    keys = sorted([key async for key in bucket.list_keys()])
    return dict(zip(keys, await bucket.get_many(keys), strict=True))


async def texts(at, bucket_type="default"):
    bucket = at.client.bucket("b", bucket_type=bucket_type, codec=TEXT)
    return {key: sorted(found.values) for key, found in (await contents(bucket)).items()}


@pytest.mark.parametrize("name", ["out.jsonl", "out.csv", "out.tsv"])
@pytest.mark.parametrize("copy_type", ["multi", "default"])
async def test_export_and_import_keep_values_siblings_and_expiry(at, tmp_path, name, copy_type):
    source = at.client.bucket("a", bucket_type="multi")
    copy = at.client.bucket("b", bucket_type=copy_type)
    described = Value(body=b"=1", content_type="a/b", meta=(("by", "me"),))
    await source.put_many([(b"\xff", b"\0"), ("m", described), ("two", b"1"), ("two", b"2")])
    await source.put("timed", b"", ttl_s=3600)
    seen = await source.put_returning("half", b"old")
    await source.put("half", b"new")
    await source.delete("half", context=seen.context)
    path = str(tmp_path / name)
    assert (await run(at, "export", "--type", "multi", "a", path)).exit_code == 0
    for _ in range(2):
        assert (await run(at, "import", "--type", copy_type, "b", path)).exit_code == 0
    before, after = await contents(source), await contents(copy)
    assert (len(before), after.keys()) == (5, before.keys())
    for key, found in after.items():
        assert {replace(one, modified_at_ms=0) for one in found.siblings} == {
            replace(one, modified_at_ms=0) for one in before[key].siblings
        }
        assert len(found.siblings) == len(before[key].siblings)
    assert 3000 < after["timed"].ttl_s <= 3600.001
    newest = at.client.bucket("newest")
    await newest.set_properties({"allow_mult": False})
    refused = await run(at, "import", "newest", path)
    assert (refused.exit_code, "allow_mult=false" in refused.stderr) == (1, True)
    assert await contents(newest) == {}


async def test_import_with_replace_leaves_only_the_siblings_of_the_file(at, file):
    bucket = at.client.bucket("b")
    for key in ("one", "two"):
        missing = await bucket.get(key)
        for value in (b"x", b"y"):
            await bucket.put(key, value, context=missing.context)
    lines = [
        {"key": "one", "value": "a"},
        *({"key": "two", "value": v, "siblings": 2} for v in "bc"),
    ]
    path = file("".join(f"{json.dumps(line)}\n" for line in lines))
    assert (await run(at, "import", "b", path, "--replace", "--format", "jsonl")).exit_code == 0
    assert await texts(at) == {"one": ["a"], "two": ["b", "c"]}


async def test_consistent_bucket_round_trips(at, tmp_path):
    await at.node.bucket_types.create(b"one", {"consistent": True, "n_val": 1})
    await at.node.bucket_types.activate(b"one")
    source, copy = (at.client.bucket(bucket, bucket_type="one") for bucket in "ab")
    await source.put_many([("j", b"1"), ("k", b"2")])
    await copy.put("k", b"old")
    path = str(tmp_path / "out.jsonl")
    assert (await run(at, "export", "--type", "one", "a", path)).exit_code == 0
    await run(at, "import", "--type", "one", "b", path)
    assert await texts(at, "one") == {"j": ["1"], "k": ["old"]}
    assert (await run(at, "import", "--type", "one", "--replace", "b", path)).exit_code == 0
    assert await texts(at, "one") == {"j": ["1"], "k": ["2"]}


async def test_import_overwrites_existing_keys_only_with_replace(at, file):
    bucket = at.client.bucket("b", bucket_type="multi", codec=TEXT)
    await bucket.put_many([("a", "old"), ("two", "1"), ("two", "2"), ("gone", "old")])
    await bucket.delete("gone")
    words = "import", "--type", "multi", "b", file("key,value\na,new\ntwo,new\ngone,new\n")
    assert "lines 2, 3" in (await run(at, *words)).stdout
    assert await texts(at, "multi") == {"a": ["old"], "two": ["1", "2"], "gone": ["new"]}
    assert len((await bucket.get("gone")).siblings) == 1
    assert "line 3" in (await run(at, *words, "--replace")).stdout
    assert await texts(at, "multi") == {"a": ["new"], "two": ["new"], "gone": ["new"]}


async def test_import_applies_lines_of_same_key_in_order(at, file, monkeypatch):
    monkeypatch.setattr(importer, "PAGE_KEYS", 2)
    path = file("key,value\n" + "".join(f"{number % 3},{number}\n" for number in range(12)))
    await run(at, "import", "--type", "multi", "b", path)
    assert await texts(at, "multi") == {"0": ["0"], "1": ["1"], "2": ["2"]}
    await run(at, "import", "--type", "multi", "b", path, "--replace")
    assert await texts(at, "multi") == {"0": ["9"], "1": ["10"], "2": ["11"]}


async def test_import_skips_expired_values(at, file):
    path = file("key,value,expires_at\na,old,2001-01-01T00:00:00Z\nb,new,\n")
    await run(at, "import", "b", path)
    assert await texts(at) == {"b": ["new"]}


async def test_invalid_line_aborts_file_import_but_keeps_earlier_lines_from_pipe(at, file):
    text = "key,value\na,1\nb,2,3\nc,4\n"
    done = await run(at, "import", "b", file(text))
    assert (done.exit_code, "line 3" in done.stderr, await texts(at)) == (1, True, {})
    reading, writing = os.pipe()
    os.write(writing, text.encode())
    os.close(writing)
    done = await run(at, "import", "b", f"/dev/fd/{reading}")
    os.close(reading)
    assert (done.exit_code, "line 3" in done.stderr, await texts(at)) == (1, True, {"a": ["1"]})


async def test_failed_key_is_reported_with_line_number(at, file, monkeypatch):
    # The node that receives the write has a lower limit than the node that was asked.
    read_limits = TransferClient.read_limits
    monkeypatch.setattr(
        TransferClient,
        "read_limits",
        lambda requests: msgspec.structs.replace(read_limits(requests), object_bytes_max=10_000),
    )
    done = await run(at, "import", "b", file(f"key,value\na,1\nlarge,{'x' * 2000}\n"))
    assert (done.exit_code, done.stdout) == (1, "imported 1 key\n")
    assert "line 3, key large" in done.stderr


@pytest.mark.parametrize(
    ("bucket_type", "records"),
    [
        ("default", [{"value": "x" * 2000}]),
        ("default", [{"value": "", "expires_at": "2999-01-01T00:00:00Z"}]),
        ("default", [{"value": "5", "content_type": "application/riak_counter"}]),
        ("default", [{"value": ["a"], "content_type": "application/riak_set"}]),
        ("multi", [{"value": "", "siblings": 101}] * 101),
        ("multi", [{"value": "x" * 900, "siblings": 11}] * 11),
        ("redis", [{"value": "x" * 990}]),
        ("redis", [{"value": "", "meta": {"by": "me"}}]),
        ("redis", [{"value": "", "siblings": 2}] * 2),
        ("redis", [{"value": [], "content_type": "application/riak_set"}]),
        ("redis", [{"value": ["\\xff"], "content_type": "application/riak_set"}]),
        ("redis", [{"value": {"a": {}}, "content_type": "application/riak_hash"}]),
    ],
)
async def test_import_validates_records_before_writing(at, file, bucket_type, records):
    lines = [{"key": "a", "value": "1"}, *({"key": "b", **record} for record in records)]
    path = file("\n".join(map(json.dumps, lines)))
    done = await run(at, "import", "--type", bucket_type, "0", path)
    assert (done.exit_code, "line 2: " in done.stderr) == (1, True)
    assert await contents(at.client.bucket("0", bucket_type=bucket_type)) == {}


@pytest.mark.parametrize("name", ["out.jsonl", "out.csv"])
async def test_import_keeps_expiry_despite_bucket_ttl_and_jitter(at, tmp_path, name):
    bucket, path = at.client.bucket("b"), str(tmp_path / name)
    await bucket.set_properties({"ttl_s": 60, "ttl_jitter": 0.9})
    await bucket.put("pinned", b"", ttl_s=0)
    await bucket.put("timed", b"", ttl_s=100_000, ttl_jitter=0)
    await run(at, "export", "b", path)
    assert (await run(at, "import", "b", path, "--replace")).exit_code == 0
    assert (await bucket.get("pinned")).ttl_s is None
    assert 99_900 < (await bucket.get("timed")).ttl_s <= 100_000.001


async def test_value_with_maximum_index_entries_round_trips(tmp_path):
    async with running() as node, serving(node) as server:
        at, path = SimpleNamespace(url=f"http://127.0.0.1:{server.port}"), str(tmp_path / "out")
        async with Client([at.url]) as client:
            await client.bucket("a").put("k", b"", indexes={"follower_int": range(4096)})
            await run(at, "export", "a", path)
            assert (await run(at, "import", "b", path)).stderr == ""
            assert len((await client.bucket("b").get("k")).value.indexes) == 4096


async def test_import_reports_how_many_keys_inherit_bucket_ttl(at, file):
    await at.client.bucket("b").set_properties({"ttl_s": 60})
    done = await run(at, "import", "b", file("key,value,expires_at\na,1,\nb,1,never\n"))
    assert "1 key without an expiry" in done.stdout
    assert (await at.client.bucket("b").get("b")).ttl_s is None


async def test_import_fails_without_reachable_primary(at, file):
    add_members(at.node, n2=(0, 1, 2, 3))
    path = file("key,value\n" + "".join(f"k{number},v\n" for number in range(12)))
    done = await run(at, "import", "b", path, "--retry", "0")
    assert (done.exit_code, "PR-value" in done.stderr) == (1, True)


async def test_failed_export_keeps_existing_file(at, file, tmp_path):
    await at.client.bucket("b").put("a", b"1")
    assert json.loads((await run(at, "export", "b", "-")).stdout)["value"] == "1"
    add_members(at.node, n2=(0, 1, 2, 3))
    assert (await run(at, "export", "b", file("earlier"), "--retry", "0")).exit_code == 1
    assert [path.read_text() for path in tmp_path.iterdir()] == ["earlier"]


def test_only_definite_failures_are_retried(monkeypatch):
    monkeypatch.setattr(retries, "PAUSE_S", 0)
    lost = Lost("", definite=False)
    script = {"a": [Unreachable(), None], "b": [lost], "c": [RateLimited("", 1)] * 3 + [None]}

    def request(keys):
        return [(key, script[key].pop(0)) for key in keys]

    assert dict(retries.retry_failed_items(request, "abc", 60)) == {"a": None, "b": lost, "c": None}


def test_pacer_spaces_batches_and_does_not_save_up_idle_time():
    waits_s = []
    pacer = ImportPacer(10, iter([0, 0, 0.25, 60, 60]).__next__, waits_s.append)
    for _ in range(4):
        pacer.wait_to_send(5)
    assert waits_s == [0, 0.25, 0, 0.5]


async def test_import_with_rate_paces_small_pages(at, file, monkeypatch):
    batches = []
    monkeypatch.setattr(ImportPacer, "wait_to_send", lambda _, keys: batches.append(keys))
    path = file("key,value\n" + "".join(f"{number},v\n" for number in range(12)))
    assert (await run(at, "import", "b", path, "--rate", "0")).exit_code == 2
    assert (await run(at, "import", "b", path, "--rate", "100")).exit_code == 0
    assert (batches, len(await texts(at))) == ([5, 5, 2], 12)


async def test_slow_import_from_pipe_shows_progress(at, monkeypatch):
    clock = SimpleNamespace(monotonic=itertools.count(step=10).__next__)
    monkeypatch.setattr("dynamo.commands.progress.time", clock)
    reading, writing = os.pipe()
    os.write(writing, b"key,value\na,1\nb,2\n")
    os.close(writing)
    done = await run(at, "import", "b", f"/dev/fd/{reading}")
    os.close(reading)
    assert "importing: 2 keys" in done.stderr


@pytest.mark.parametrize("document", ['{"a":[1.50]}', '"text"', "null"])
async def test_import_stores_the_json_field_like_a_bulk_put(at, file, document):
    done = await run(at, "import", "b", file(f'{{"key": "k", "json": {document}, "ttl_s": 60}}'))
    assert done.exit_code == 0, done.output
    found = await at.client.bucket("b").get("k")
    [value] = found.siblings
    assert (value.body, value.content_type) == (document.encode(), "application/json")
    assert found.ttl_s is not None


async def test_import_rejects_json_together_with_a_value(at, file):
    done = await run(at, "import", "b", file('{"key": "k", "json": 1, "value": "2"}'))
    assert (done.exit_code, "only one" in done.stderr, await texts(at)) == (1, True, {})


@pytest.mark.parametrize(("text", "status"), [("", 1), ("\n \n", 1), ("key,value\n", 0)])
async def test_import_rejects_a_file_without_a_record_or_header(at, file, text, status):
    done = await run(at, "import", "b", file(text))
    assert (done.exit_code, "is empty" in done.stderr) == (status, bool(status))
