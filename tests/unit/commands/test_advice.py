"""Suggested commands target the same cluster, and errors include a remedy."""

import shlex

import pytest

from tests.unit.commands import running
from tests.unit.commands.asked import fake_node
from tests.unit.commands.reporting import run
from tests.unit.commands.responses import CONTEXT, SIBLINGS, TWO, VALUE


async def test_sibling_resolution_command_can_be_run_as_printed(node):
    node.says("GET /types/t/buckets/b/keys/-k", status=300, body=TWO, headers=SIBLINGS)
    async with fake_node() as default:
        done = await running.run(default, "get", "--node", node.url, "--type=t", "--", "b", "-k")
        await running.run(default, *shlex.split(done.stdout.splitlines()[-1])[1:])
    assert (default.asked, node.asked[-1][:2]) == ([], ("POST", "/types/t/buckets/b/keys/-k"))
    assert node.headers[-1]["x-riak-vclock"] == CONTEXT


@pytest.mark.parametrize(
    ("advice", "is_for_here"),
    [
        ("run `dynamo cluster upgrade`", True),
        ("see `dynamo bucket-type list`, and", True),
        ("see `dynamo status` there", False),
        ("run `dynamo region unshare` in us", False),
        ("run `dynamo user add NAME --config node.toml`", False),
        ("run `dynamo cert create`", False),
        ("an administrator can allow it with `dynamo grant`", False),
    ],
)
async def test_suggested_command_includes_node_option_only_for_same_cluster(
    node, advice, is_for_here
):
    node.says(VALUE, status=400, body=advice.encode())
    assert (f" --node {node.url}`" in (await run("get b k", node.url)).stderr) is is_for_here


@pytest.mark.parametrize(
    ("line", "query"),
    [
        ("get b k --pr 1", {"pr=1"}),
        ("put b k v --pw all", {"pw=all"}),
        ("delete b k --pr 1 --pw 2", {"pr=1", "pw=2"}),
    ],
)
async def test_failed_strict_request_lists_primaries(node, line, query):
    for request in (VALUE, "POST /buckets/b/keys/k", "POST /buckets/b/keys/k/delete"):
        node.says(request, status=503, body=b"R-value unsatisfied: 1/2\n", code="quorum-not-met")
    assert "unsatisfied" in (await run(line, node.url)).stderr  # also if it cannot be located
    assert "sloppy_quorum" not in node.asked[0][2]
    peer_statuses = {"n1": "up", "n4": "down", "n3": "suspect"}
    primaries = [
        {"node": name, "http": None, "opinion": peer_statuses[name]} for name in peer_statuses
    ]
    place = {"partition": 1, "primaries": primaries, "stand_ins": []}
    node.reports("/admin/locate/types/default/buckets/b/keys/k", place)
    done = await run(f"{line} --strict", node.url)
    assert {*node.asked[-2][2].split("&")} >= {"sloppy_quorum=false", *query}
    assert done.exit_code == 1
    assert all(part in done.stderr for part in ("n1, n4, n3", "reach n4, n3", "omit --strict"))
