"""`dynamo keys`, `buckets` and `bucket`."""

import json

import pytest

from tests.unit.commands.running import run

KEYS = "GET /types/t/buckets/b/keys"
PROPS = "/buckets/b/props"


async def test_keys_quotes_ambiguous_names(node):
    keys = ["ä b", "two\nlines", "\x1b[2J", "\udcff", '"quoted"']
    node.says(KEYS, body=json.dumps({"keys": keys}).encode() + b'{"keys":[]}')
    plain, *quoted = (await run(node, "keys", "--type", "t", "b")).stdout.splitlines()
    assert [plain, *map(json.loads, quoted)] == keys
    assert json.loads((await run(node, "keys", "--type", "t", "b", "--json")).stdout) == keys


async def test_truncated_listing_fails(node):
    node.says(KEYS, body=b'{"keys":["a"]}')
    done = await run(node, "keys", "--type", "t", "b")
    assert (done.exit_code, done.stdout) == (1, "a\n")


async def test_keys_reports_unknown_bucket_type(node):
    node.says(KEYS, status=404, body=b"<html>", headers={"Content-Type": "text/html"})
    assert "bucket type" in (await run(node, "keys", "--type", "t", "b")).stderr


async def test_buckets_are_listed(node):
    node.says("GET /buckets", body=b'{"buckets":["a","b"]}{"buckets":[]}')
    assert (await run(node, "buckets")).stdout == "a\nb\n"


async def test_bucket_show_update_and_reset(node):
    node.reports(PROPS, {"props": {"r": "quorum", "n_val": 3}})
    node.says(f"PUT {PROPS}", status=204)
    node.says(f"DELETE {PROPS}", status=204)
    assert (await run(node, "bucket", "show", "b")).stdout == 'n_val: 3\nr: "quorum"\n'
    assert (await run(node, "bucket", "update", "b", '{"r":1}')).exit_code == 0
    assert (await run(node, "bucket", "reset", "b")).exit_code == 0
    assert [method for method, *_ in node.asked] == ["GET", "PUT", "DELETE"]
    assert json.loads(node.asked[1][3]) == {"props": {"r": 1}}


async def test_invalid_property_value_is_explained(node):
    node.says(f"PUT {PROPS}", status=400, body=b'{"n_val":"not_integer"}')
    assert "between 1 and 64" in (await run(node, "bucket", "update", "b", '{"n_val":0}')).stderr


async def test_keys_filters_by_prefix_or_index(node):
    node.says("GET /buckets/b/keys", body=b'{"keys":["ab"]}{"keys":[]}')
    node.reports("/buckets/b/index/n_int/-1/5", {"results": [{"2": "k"}]})
    assert (await run(node, "keys", "b", "--prefix", "a")).stdout == "ab\n"
    assert "prefix=a" in node.asked[-1][2]
    assert (await run(node, "keys", "b", "--index", "n_int=-1", "--to", "5")).stdout == "k\n"
    for selection in ("", "--prefix a", "--index n_int=-1 --to 5"):
        assert (await run(node, "keys", "b", "--reverse", *selection.split())).exit_code == 0
        assert "reverse=true" in node.asked[-1][2]
    assert (await run(node, "keys", "b", "--reverse", "--conflicts")).exit_code == 2
    for wrong in ("-r 1", "--index n=1", "--to 5", "--index n_int=1 --prefix a"):
        assert (await run(node, "keys", "b", *wrong.split())).exit_code == 2


async def test_keys_warns_about_partial_results(node):
    node.reports("/buckets/b/index/n_int/1/1", {"results": [{"1": "k"}], "partial": True})
    done = await run(node, "keys", "b", "--index", "n_int=1", "--allow-partial", "-r", "all")
    assert (done.exit_code, done.stdout) == (0, "k\n")
    assert "partial" in done.stderr


@pytest.mark.parametrize("command", ["keys b", "buckets", "bucket count b"])
async def test_partial_listing_is_requested_only_with_the_option(node, command):
    node.says("GET /buckets/b/keys", body=b'{"keys":[],"partial":true}')
    node.says("GET /buckets", body=b'{"buckets":[],"partial":true}')
    node.reports("/buckets/b/count", {"count": 0, "partial": True})
    await run(node, *command.split())
    assert "allow_partial" not in node.asked[-1][2]
    done = await run(node, *command.split(), "--allow-partial")
    assert (done.exit_code, "partial" in done.stderr) == (0, True)
    assert "allow_partial=true" in node.asked[-1][2]


async def test_flush_requires_confirmation(node):
    node.says("POST /buckets/b/flush", status=204)
    node.reports("/buckets/b/count", {"count": 7})
    assert (await run(node, "bucket", "flush", "b")).exit_code != 0
    assert not node.asked
    assert (await run(node, "bucket", "flush", "b", "--yes")).exit_code == 0
    assert (await run(node, "bucket", "count", "b")).stdout == "7\n"
    assert [method for method, *_ in node.asked] == ["POST", "GET"]


async def test_flush_refuses_redis_database_name_without_type(node):
    for name, *rest, fails in [("4", True), ("16", False), ("4", "--type", "default", False)]:
        node.says(f"POST /buckets/{name}/flush", status=204)
        done = await run(node, "bucket", "flush", name, "--yes", *rest)
        assert (done.exit_code != 0, "--type redis" in done.stderr) == (fails, fails)


async def test_flush_usage_errors_suggest_remedy(node):
    assert "--yes" in (await run(node, "bucket", "flush", "b")).stderr
    done = await run(node, "flush", "b")
    assert (done.exit_code, "dynamo bucket flush" in done.stderr) == (2, True)


def serve_two_keys_with_prefix(node):
    stored = {"status": 200, "context": "AQ==", "values": [{"value": "text"}]}
    results = [{"key": "a:1", **stored}, {"key": "a:2", **stored}]
    node.reports("/buckets/b/bulk/range", {"failed": 0, "results": results})


async def test_count_with_prefix_prints_size(node):
    serve_two_keys_with_prefix(node)
    command = ("bucket", "count", "b", "--prefix", "a:")
    assert (await run(node, *command)).stdout.startswith("2 keys, 14 bytes")
    size = json.loads((await run(node, *command, "--json")).stdout)
    assert size == {"keys": 2, "size_bytes": 14, "unmeasured": 0}


async def test_flush_with_prefix_previews_and_requires_confirmation(node):
    serve_two_keys_with_prefix(node)
    done = await run(node, "bucket", "flush", "b", "--prefix", "a:")
    assert (done.exit_code, "a:2" in done.stdout, "--yes" in done.stderr) == (1, True, True)
    assert {method for method, *_ in node.asked} == {"GET"}


async def test_flush_refuses_empty_prefix(node):
    done = await run(node, "bucket", "flush", "b", "--prefix", "", "--yes")
    assert (done.exit_code, "dynamo bucket flush" in done.stderr, node.asked) == (2, True, [])


@pytest.mark.parametrize(
    ("delete", "read", "exit_code", "summary"),
    [
        ({"status": 204}, {}, 0, "deleted 2 keys"),
        ({"status": 204}, {"values": [{"value": "new"}]}, 1, "1 written concurrently, 0 failed"),
        ({"status": 503, "error": "timeout"}, {}, 1, "0 written concurrently, 1 failed"),
    ],
)
async def test_flush_with_prefix_names_remaining_keys(node, delete, read, exit_code, summary):
    serve_two_keys_with_prefix(node)
    for action, results in {
        "delete": [{"status": 204}, delete],
        "get": [{"status": 404}, read],
    }.items():
        body = json.dumps({"failed": 0, "results": results}).encode()
        node.says(f"POST /buckets/b/bulk/{action}", body=body)
    done = await run(node, "bucket", "flush", "b", "--prefix", "a:", "--yes")
    assert (done.exit_code, "a:2" in done.stderr) == (exit_code, bool(exit_code))
    assert summary in done.stdout
