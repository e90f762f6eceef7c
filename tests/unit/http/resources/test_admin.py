import base64
import json
from unittest.mock import AsyncMock

import pytest

from dynamo.core.reports.divergence import ComparedPartition, Divergence, DivergentKey
from dynamo.http.value_headers import context_of
from tests.support.http_client import serving_client
from tests.unit.http.nodes import STARTED_AT_MS, add_members, running

K = "/buckets/b/keys/k"


async def read(client, path):
    """What `/admin` says there."""
    response = await client.get(path)
    assert response.status == 200
    return json.loads(response.body)


async def test_members_lists_nodes_and_status(node, client):
    add_members(node, n2=(0,))
    report = await read(client, "/admin/members")
    assert (report["node"], report["cluster"]) == ("n1", "alone")
    assert [member["node"] for member in report["members"]] == ["n1", "n2"]
    assert [member["opinion"] == "up" for member in report["members"]] == [True, False]


async def test_removing_live_node_requires_force(node, client):
    add_members(node, n2=(), n3=())
    node.view.mark_reachable("n2")
    removed = await client.ask("DELETE", "/admin/members/n3")
    assert (removed.status, removed.headers["content-type"]) == (204, "application/json")
    assert (await client.ask("DELETE", "/admin/members/n2")).status == 400
    states = [member["state"] for member in (await read(client, "/admin/members"))["members"]]
    assert states == ["member", "member", "removed"]
    assert (await client.ask("DELETE", "/admin/members/n2?force=true")).status == 204
    assert node.view.is_removed("n2")


async def test_removing_last_replica_requires_force(node, client):
    add_members(node, n2=(0,))
    assert (await client.ask("DELETE", "/admin/members/n2")).status == 400
    assert not node.view.is_removed("n2")
    assert (await client.ask("DELETE", "/admin/members/n2?force=true")).status == 204


async def test_ring_reports_owners_and_loads(node, client):
    add_members(node, n2=(0,), n3=(3,))
    report = await read(client, "/admin/ring")
    assert report["partitions"] == len(report["owners"]) == 8
    assert set(report["owners"]) == {"n1", "n2", "n3"}
    for name, load in report["loads"].items():
        assert load["partitions"] == report["owners"].count(name)
    assert sum(load["replicas"] for load in report["loads"].values()) == 8


async def test_locate_accepts_all_path_styles(node, client):
    add_members(node, n2=(0,), n3=(3,))
    report, *others = [
        await read(client, f"/admin/locate/{path}")
        for path in ("b/k", "buckets/b/keys/k", "default/b/k", "types/default/buckets/b/keys/k")
    ]
    assert all(other == report for other in others)
    assert (report["partition"] in range(8), report["n_val"]) == (True, 1)
    assert (len(report["primaries"]), len(report["stand_ins"])) == (1, 2)
    shown = {entry["node"]: entry for entry in report["primaries"] + report["stand_ins"]}
    assert shown["n1"] == {"node": "n1", "http": str(node.config.advertised_http), "opinion": "up"}
    assert shown["n3"]["http"] == "n3:8098"
    assert shown["n3"]["opinion"] != "up"
    assert (await client.get("/admin/locate/nosuch/b/k")).status == 404


async def test_local_reports_stored_values_and_hints(node, client):
    add_members(node, n2=(0,))
    path = "/types/two/buckets/b/keys/k"
    for body in (b"\x00x", b"y"):
        await client.put(f"{path}?w=1&dw=1", body)
    shown = await client.get(f"{path}?r=1")
    report = await read(client, "/admin/local/two/b/k")
    other = await read(client, "/admin/local/b/k")
    assert other == {
        "held": False,
        "digest": None,
        "context": None,
        "clock": [],
        "values": [],
        "hints": [],
    }
    assert report["held"] is True
    assert report["context"] == shown.headers["x-riak-vclock"]
    assert context_of({"X-Riak-Vclock": report["context"]})
    assert [base64.b64decode(value["body_base64"]) for value in report["values"]] == [
        b"y",
        b"\x00x",
    ]
    (later, second), (earlier, first) = (value["dot"].split(":") for value in report["values"])
    assert (later, int(second)) == (earlier, int(first) + 1)
    assert {value["modified_at_ms"] for value in report["values"]} == {STARTED_AT_MS}
    assert {value["deleted"] for value in report["values"]} == {False}
    assert len(bytes.fromhex(report["digest"])) == 16
    hints = report.pop("hints")
    assert hints == [{"for": "n2", **report}]


async def test_tombstones_report_lists_pending_keys(node, client):
    await client.put("/buckets/b/keys/%ffk")
    await client.ask("DELETE", "/buckets/b/keys/%ffk")
    await node.maintenance.tombstones.scan()
    report = await read(client, "/admin/tombstones")
    assert (report["node"], report["held"], report["owned"]) == ("n1", 1, 1)
    assert report["oldest_ms"] == STARTED_AT_MS
    [wait] = report["waits"]
    assert wait["count"] == 1
    assert wait["keys"] == [{"bucket_type": "default", "bucket": "b", "key": "\udcffk"}]


async def test_admin_reports_work_before_join():
    async with running(joins=False) as node, serving_client(node) as client:
        assert (await client.ask("POST", "/admin/hints/wait", {}, b"")).status == 200
        for path in ("members", "ring", "hints", "local/b/k", "locate/b/k"):
            assert (await client.get(f"/admin/{path}")).status == 200


async def test_overlong_bucket_name_is_rejected(client):
    for report in ("local", "locate"):
        assert (await client.get(f"/admin/{report}/{'b' * 500}/k")).status == 400


async def test_hints_wait_returns_when_drained_or_timed_out(node, client):
    done = await client.ask("POST", "/admin/hints/wait", {}, b"")
    assert done.status == 200
    assert json.loads(done.body) == {"node": "n1", "waited_for": 0, "held": 0, "for": {}}
    add_members(node, n2=(0,))
    await client.put("/types/two/buckets/b/keys/k?w=1&dw=1")
    [hint] = (await read(client, "/admin/hints"))["hints"]
    assert (hint["for"], hint["hints"]) == ("n2", 1)
    left = await client.ask("POST", "/admin/hints/wait?timeout_s=0.01", {}, b"")
    assert (left.status, left.headers["retry-after"]) == (503, "1")
    assert json.loads(left.body) == {"node": "n1", "waited_for": 1, "held": 1, "for": {"n2": 1}}


@pytest.mark.parametrize("timeout_s", ["-1", "x", "nan", "inf", "3601", "%00"])
async def test_hints_wait_rejects_invalid_timeout(client, timeout_s):
    response = await client.ask("POST", f"/admin/hints/wait?timeout_s={timeout_s}", {}, b"")
    assert response.status == 400


async def test_divergence_lists_differing_keys(node, client, monkeypatch):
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
    document = await read(client, "/admin/divergence?keys_max=1&timeout=1500")
    report.assert_awaited_once_with(keys_max=1, timeout_s=1.5)
    assert (document["node"], document["equal"], document["keys_left_out"]) == ("n1", False, True)
    assert document["partitions"] == [
        {"partition": 1, "n_val": 3, "primaries": ["n1", "n2"], "silent": ["n1"], "equal": False}
    ]
    assert document["keys"] == [
        {
            "bucket_type": "default",
            "bucket": "b",
            "key": "k\udcff",
            "partition": 1,
            "digests": {"n1": "00000000000000ff", "n2": None},
        }
    ]
    assert (await client.get("/admin/divergence?keys_max=many")).status == 400
