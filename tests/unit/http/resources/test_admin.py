import base64
import json
from unittest.mock import AsyncMock

import pytest

from dynamo.core.reports.divergence import ComparedPartition, Divergence, DivergentKey
from dynamo.http.value_headers import context_of
from tests.support.http_client import talking
from tests.unit.http.nodes import STARTED_AT_MS, add_members, running

K = "/buckets/b/keys/k"


async def read(talk, path):
    """What `/admin` says there."""
    told = await talk.get(path)
    assert told.status == 200
    return json.loads(told.body)


async def test_members_are_as_the_node_describes_them(node, talk):
    add_members(node, n2=(0,))
    told = await read(talk, "/admin/members")
    assert (told["node"], told["cluster"]) == ("n1", "alone")
    assert [member["node"] for member in told["members"]] == ["n1", "n2"]
    assert [member["opinion"] == "up" for member in told["members"]] == [True, False]


async def test_a_node_is_removed_only_if_it_is_down_or_by_force(node, talk):
    add_members(node, n2=(0,), n3=(1,))
    node.view.mark_reachable("n2")
    removed = await talk.ask("DELETE", "/admin/members/n3")
    assert (removed.status, removed.headers["content-type"]) == (204, "application/json")
    assert (await talk.ask("DELETE", "/admin/members/n2")).status == 400
    states = [member["state"] for member in (await read(talk, "/admin/members"))["members"]]
    assert states == ["member", "member", "removed"]
    assert (await talk.ask("DELETE", "/admin/members/n2?force=true")).status == 204
    assert node.view.is_removed("n2")


async def test_the_ring_says_who_owns_and_holds_what(node, talk):
    add_members(node, n2=(0,), n3=(3,))
    told = await read(talk, "/admin/ring")
    assert told["partitions"] == len(told["owners"]) == 8
    assert set(told["owners"]) == {"n1", "n2", "n3"}
    for name, load in told["loads"].items():
        assert load["partitions"] == told["owners"].count(name)
    assert sum(load["replicas"] for load in told["loads"].values()) == 8


async def test_a_key_is_located_by_every_way_to_write_it(node, talk):
    add_members(node, n2=(0,), n3=(3,))
    told, *others = [
        await read(talk, f"/admin/locate/{path}")
        for path in ("b/k", "buckets/b/keys/k", "default/b/k", "types/default/buckets/b/keys/k")
    ]
    assert all(other == told for other in others)
    assert (told["partition"] in range(8), told["n_val"]) == (True, 1)
    assert (len(told["primaries"]), len(told["stand_ins"])) == (1, 2)
    shown = {entry["node"]: entry for entry in told["primaries"] + told["stand_ins"]}
    assert shown["n1"] == {"node": "n1", "http": str(node.config.advertised_http), "opinion": "up"}
    assert shown["n3"]["http"] == "n3:8098"
    assert shown["n3"]["opinion"] != "up"
    assert (await talk.get("/admin/locate/nosuch/b/k")).status == 404


async def test_a_node_says_what_it_holds_itself(node, talk):
    add_members(node, n2=(0,))
    path = "/types/two/buckets/b/keys/k"
    for body in (b"\x00x", b"y"):
        await talk.put(f"{path}?w=1&dw=1", body)
    shown = await talk.get(f"{path}?r=1")
    told = await read(talk, "/admin/local/two/b/k")
    other = await read(talk, "/admin/local/b/k")
    assert other == {
        "held": False,
        "digest": None,
        "context": None,
        "clock": [],
        "values": [],
        "hints": [],
    }
    assert told["held"] is True
    assert told["context"] == shown.headers["x-riak-vclock"]
    assert context_of({"X-Riak-Vclock": told["context"]})
    assert [base64.b64decode(value["body_base64"]) for value in told["values"]] == [b"y", b"\x00x"]
    (later, second), (earlier, first) = (value["dot"].split(":") for value in told["values"])
    assert (later, int(second)) == (earlier, int(first) + 1)
    assert {value["modified_at_ms"] for value in told["values"]} == {STARTED_AT_MS}
    assert {value["deleted"] for value in told["values"]} == {False}
    assert len(bytes.fromhex(told["digest"])) == 16
    hints = told.pop("hints")
    assert hints == [{"for": "n2", **told}]


async def test_a_node_says_what_its_deleted_keys_wait_for(node, talk):
    await talk.put("/buckets/b/keys/%ffk")
    await talk.ask("DELETE", "/buckets/b/keys/%ffk")
    await node.maintenance.tombstones.scan()
    told = await read(talk, "/admin/tombstones")
    assert (told["node"], told["held"], told["owned"]) == ("n1", 1, 1)
    assert told["oldest_ms"] == STARTED_AT_MS
    [wait] = told["waits"]
    assert wait["count"] == 1
    assert wait["keys"] == [{"bucket_type": "default", "bucket": "b", "key": "\udcffk"}]


async def test_a_node_that_joins_answers_questions_about_itself():
    async with running(joins=False) as node, talking(node) as talk:
        assert (await talk.ask("POST", "/admin/hints/wait", {}, b"")).status == 200
        for path in ("members", "ring", "hints", "local/b/k", "locate/b/k"):
            assert (await talk.get(f"/admin/{path}")).status == 200


async def test_a_name_that_is_too_long_is_refused(talk):
    for report in ("local", "locate"):
        assert (await talk.get(f"/admin/{report}/{'b' * 500}/k")).status == 400


async def test_who_waits_for_hints_is_told_when_they_are_gone_or_the_time_is_up(node, talk):
    done = await talk.ask("POST", "/admin/hints/wait", {}, b"")
    assert done.status == 200
    assert json.loads(done.body) == {"node": "n1", "waited_for": 0, "held": 0, "for": {}}
    add_members(node, n2=(0,))
    await talk.put("/types/two/buckets/b/keys/k?w=1&dw=1")
    [hint] = (await read(talk, "/admin/hints"))["hints"]
    assert (hint["for"], hint["hints"]) == ("n2", 1)
    left = await talk.ask("POST", "/admin/hints/wait?timeout_s=0.01", {}, b"")
    assert (left.status, left.headers["retry-after"]) == (503, "1")
    assert json.loads(left.body) == {"node": "n1", "waited_for": 1, "held": 1, "for": {"n2": 1}}


@pytest.mark.parametrize("said", ["-1", "x", "nan", "inf", "3601", "%00"])
async def test_a_time_that_nobody_can_wait_is_refused(talk, said):
    told = await talk.ask("POST", f"/admin/hints/wait?timeout_s={said}", {}, b"")
    assert told.status == 400


async def test_divergence_names_keys_that_are_not_equal(node, talk, monkeypatch):
    found = Divergence(
        node="n1",
        equal=False,
        partitions=[
            ComparedPartition(
                partition=1, n_val=3, primaries=("n1", "n2"), silent=("n1",), equal=False
            )
        ],
        keys=[
            DivergentKey(
                "default",
                "b",
                "k\udcff",
                partition=1,
                digests={"n1": "00000000000000ff", "n2": None},
            )
        ],
        keys_left_out=True,
    )
    report = AsyncMock(return_value=found)
    monkeypatch.setattr(node.divergence, "report", report)
    told = await read(talk, "/admin/divergence?keys_max=1&timeout=1500")
    report.assert_awaited_once_with(keys_max=1, timeout_s=1.5)
    assert (told["node"], told["equal"], told["keys_left_out"]) == ("n1", False, True)
    assert told["partitions"] == [
        {"partition": 1, "n_val": 3, "primaries": ["n1", "n2"], "silent": ["n1"], "equal": False}
    ]
    assert told["keys"] == [
        {
            "bucket_type": "default",
            "bucket": "b",
            "key": "k\udcff",
            "partition": 1,
            "digests": {"n1": "00000000000000ff", "n2": None},
        }
    ]
    assert (await talk.get("/admin/divergence?keys_max=many")).status == 400
