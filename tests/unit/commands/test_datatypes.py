"""`dynamo counter`, `set`, `hll` and `map`."""

import json

import pytest

from dynamo.commands.printing import ExitStatus
from tests.unit.commands.running import run

PATH = "/types/t/buckets/b/datatypes/k"
KEY = ("--type", "t", "b", "k")


@pytest.mark.parametrize(
    ("kind", "value", "printed"),
    [("counter", -3, "-3\n"), ("hll", 2, "2\n"), ("set", ["b", "a\n"], '"a\\n"\nb\n')],
)
async def test_get_prints_plain_value(node, kind, value, printed):
    node.reports(PATH, {"type": kind, "value": value})
    assert (await run(node, kind, "get", *KEY)).stdout == printed


async def test_get_exits_with_not_found_for_missing_key(node):
    node.says(
        f"GET {PATH}", status=404, body=b'{"type":"counter","error":"notfound"}', code="not-found"
    )
    done = await run(node, "counter", "get", *KEY)
    assert (done.exit_code, done.stdout) == (ExitStatus.NOT_FOUND, "")


async def test_counter_update_warns_about_unknown_outcome(node):
    node.says(f"POST {PATH}", status=503, body=b"request timed out", code="timeout")
    done = await run(node, "counter", "decrement", *KEY, "2")
    assert (done.exit_code, [asked[3] for asked in node.asked]) == (1, [b"-2"])
    assert "twice" in done.stderr


async def test_map_update_sends_all_changes_in_one_request(node):
    node.reports(PATH, {"type": "map", "value": {}, "context": "AQI="})
    node.says(f"POST {PATH}", status=204)
    changes = "--assign a.b x --enable a.c --increment n -1 --add s y --remove s z --add s w"
    assert (await run(node, "map", "update", *KEY, *changes.split())).exit_code == 0
    assert json.loads(node.asked[-1][3]) == {
        "update": {
            "a_map": {"update": {"b_register": "x", "c_flag": "enable"}},
            "n_counter": -1,
            "s_set": {"add_all": ["y", "w"], "remove_all": ["z"]},
        },
        "context": "AQI=",
    }


async def test_map_update_accepts_an_escaped_dot_in_a_name(node):
    node.says(f"POST {PATH}", status=204)
    assert (await run(node, "map", "update", *KEY, "--enable", r"hosts.a\.org")).exit_code == 0
    hosts = {"update": {"a.org_flag": "enable"}}
    assert json.loads(node.asked[-1][3]) == {"update": {"hosts_map": hosts}}


@pytest.mark.parametrize("changes", ["", "--enable a --delete a", "--assign a x --enable a.b.c"])
async def test_map_update_rejects_changes_that_would_be_dropped(node, changes):
    assert (await run(node, "map", "update", *KEY, *changes.split())).exit_code == 2
