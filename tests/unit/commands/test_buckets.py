"""`dynamo keys`, `buckets` and `bucket`."""

import json

from tests.unit.commands.running import run

KEYS = "GET /types/t/buckets/b/keys"
PROPS = "/buckets/b/props"


async def test_each_key_takes_one_line_that_cannot_be_mistaken_for_another(node):
    keys = ["ä b", "two\nlines", "\x1b[2J", "\udcff", '"quoted"']
    node.says(KEYS, body=json.dumps({"keys": keys}).encode() + b'{"keys":[]}')
    plain, *quoted = (await run(node, "keys", "--type", "t", "b")).stdout.splitlines()
    assert [plain, *map(json.loads, quoted)] == keys
    assert json.loads((await run(node, "keys", "--type", "t", "b", "--json")).stdout) == keys


async def test_a_listing_that_ends_early_fails(node):
    node.says(KEYS, body=b'{"keys":["a"]}')
    done = await run(node, "keys", "--type", "t", "b")
    assert (done.exit_code, done.stdout) == (1, "a\n")


async def test_an_unknown_type_is_named_as_the_cause(node):
    node.says(KEYS, status=404, body=b"<html>", headers={"Content-Type": "text/html"})
    assert "bucket type" in (await run(node, "keys", "--type", "t", "b")).stderr


async def test_buckets_are_listed(node):
    node.says("GET /buckets", body=b'{"buckets":["a","b"]}{"buckets":[]}')
    assert (await run(node, "buckets")).stdout == "a\nb\n"


async def test_properties_are_shown_changed_and_reset(node):
    node.reports(PROPS, {"props": {"r": "quorum", "n_val": 3}})
    node.says(f"PUT {PROPS}", status=204)
    node.says(f"DELETE {PROPS}", status=204)
    assert (await run(node, "bucket", "show", "b")).stdout == 'n_val: 3\nr: "quorum"\n'
    assert (await run(node, "bucket", "update", "b", '{"r":1}')).exit_code == 0
    assert (await run(node, "bucket", "reset", "b")).exit_code == 0
    assert [method for method, *_ in node.asked] == ["GET", "PUT", "DELETE"]
    assert json.loads(node.asked[1][3]) == {"props": {"r": 1}}


async def test_a_wrong_name_or_value_of_a_property_is_explained(node):
    node.says(f"PUT {PROPS}", status=400, body=b'{"n_val":"not_integer"}')
    misspelt = await run(node, "bucket", "update", "b", '{"alow_mult":true}')
    assert (misspelt.exit_code, node.asked) == (2, [])
    assert "allow_mult" in misspelt.stderr
    assert "from 1 to 64" in (await run(node, "bucket", "update", "b", '{"n_val":0}')).stderr


async def test_keys_are_found_by_prefix_or_by_one_index(node):
    node.says("GET /buckets/b/keys", body=b'{"keys":["ab","b"]}{"keys":[]}')
    node.reports("/buckets/b/index/n_int/-1/5", {"results": [{"2": "k"}]})
    assert (await run(node, "keys", "b", "--prefix", "a")).stdout == "ab\n"
    assert (await run(node, "keys", "b", "--index", "n_int=-1", "--to", "5")).stdout == "k\n"
    for wrong in ("--index n=1", "--to 5", "--index n_int=1 --prefix a"):
        assert (await run(node, "keys", "b", *wrong.split())).exit_code == 2


async def test_a_bucket_is_flushed_only_after_a_yes(node):
    node.says("POST /buckets/b/flush", status=204)
    node.reports("/buckets/b/count", {"count": 7})
    assert (await run(node, "bucket", "flush", "b")).exit_code != 0
    assert not node.asked
    assert (await run(node, "bucket", "flush", "b", "--yes")).exit_code == 0
    assert (await run(node, "bucket", "count", "b")).stdout == "7\n"
    assert [method for method, *_ in node.asked] == ["POST", "GET"]


async def test_a_name_like_a_redis_database_gets_a_warning_unless_a_type_is_given(node):
    for name, *rest, warns in [("4", True), ("16", False), ("4", "--type", "default", False)]:
        node.says(f"POST /buckets/{name}/flush", status=204)
        done = await run(node, "bucket", "flush", name, "--yes", *rest)
        assert (done.exit_code, "--type redis" in done.stderr) == (0, warns)


async def test_a_flush_that_cannot_run_names_the_remedy(node):
    assert "--yes" in (await run(node, "bucket", "flush", "b")).stderr
    done = await run(node, "flush", "b")
    assert (done.exit_code, "dynamo bucket flush" in done.stderr) == (2, True)
