"""Which addresses `dynamo status` asks during a network fault, and what it concludes."""

import asyncio
import json
import math
from contextlib import AsyncExitStack

import msgspec
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from dynamo.cli import main
from dynamo.commands import status, status_survey
from tests.unit.commands.asked import fake_node
from tests.unit.commands.reporting import run
from tests.unit.core.reports.networks import links_between, views
from tests.unit.core.reports.situations import needing

N1_ISOLATED = links_between("n1 | n2 n3 n4 n5")


@pytest.fixture
async def nodes():
    async with AsyncExitStack() as stack:
        yield {f"n{number}": await stack.enter_async_context(fake_node()) for number in range(1, 6)}


def serve(nodes, broken=(), **options):
    """Prepare the nodes' responses, and return their URLs."""
    for name, (health, members) in views(5, broken, **options).items():
        listed = [replace(member, http=nodes[member.node].address) for member in members.members]
        nodes[name].says("GET /ping")
        nodes[name].reports("/admin/members", msgspec.to_builtins(replace(members, members=listed)))
        nodes[name].reports("/admin/health", msgspec.to_builtins(health))
        nodes[name].reports("/admin/each/stats", {})
    return [node.url for node in nodes.values()]


def asked_for(nodes, path):
    return [name for name, node in nodes.items() for _, asked, *_ in node.asked if asked == path]


@pytest.mark.parametrize(
    ("broken", "dead", "expected"),
    [
        (N1_ISOLATED, [], "On n2, n3, n4, n5: quorums can be met"),
        (links_between("n1 | n2 n3 | n4 n5"), [], "Partitioned: n1 | n2, n3 | n4, n5"),
        (links_between("n1 n2 | n4 n5"), [], "n1 cannot reach n4 and n5"),
        ({("n2", "n1")}, [], "n2 cannot reach n1"),
        ((), ["n3"], "n3 is down"),
        (N1_ISOLATED, ["n3"], "Partitioned: n1 | n2, n4, n5"),
    ],
)
async def test_result_does_not_depend_on_the_first_address(nodes, broken, dead, expected):
    urls = serve(nodes, broken, dead=dead)
    results = set()
    for first in range(len(urls)):
        done = await run("status --check", *urls[first:], *urls[:first])
        assert expected in done.stdout
        _, *lines = (line for line in done.stdout.splitlines() if "view from" not in line)
        assert [line.split()[0] for line in lines[1:6] if " up " not in line] == dead
        results.add((done.exit_code, *lines))
    assert len(results) == 1


async def test_healthy_cluster_needs_no_extra_request(nodes):
    done = await run("status --check --json", *serve(nodes))
    assert (done.exit_code, "reachability" in done.stdout) == (0, False)
    assert [name for name, node in nodes.items() if node.asked] == ["n1"]
    assert asked_for(nodes, "/admin/members") == ["n1"]


async def test_each_side_is_asked_for_its_health_once_with_credentials(nodes, monkeypatch):
    monkeypatch.setenv("DYNAMO_PASSWORD", "secret")
    done = await run("status --json --user ann", *serve(nodes, N1_ISOLATED))
    shown = json.loads(done.stdout)
    assert asked_for(nodes, "/admin/health") == ["n1", "n2"]
    assert all("authorization" in headers for headers in nodes["n2"].headers)
    assert [side["tone"] for side in shown["reachability"]["sides"]] == ["bad", "warn"]
    assert (shown["verdict"]["tone"], shown["reachability"]["silent"]) == ("bad", [])


@pytest.mark.parametrize(
    ("broken", "first"),
    [(N1_ISOLATED, 0), (N1_ISOLATED, 2), (links_between("n1 n2 | n4 n5"), 0)],
)
async def test_other_views_do_not_change_what_the_first_node_reaches(nodes, broken, first):
    urls = serve(nodes, broken)
    alone = json.loads((await run("status --json", urls[first])).stdout)
    shown = json.loads((await run("status --json", *urls[first:], *urls[:first])).stdout)
    assert shown["members"] == alone["members"]
    assert shown["verdict"]["away"] == alone["verdict"]["away"]
    sides = shown["reachability"]["sides"]
    assert {node["node"] for side in sides for node in side["health"]} == set(nodes)
    answering = sum(member["opinion"] == "up" for member in shown["members"])
    assert answering < 5
    output = (await run("status", *urls[first:], *urls[:first])).stdout
    assert f"5 nodes, {answering} answer" in output


@pytest.mark.parametrize(
    ("sides", "headline", "failing"),
    [
        ("n1 n2 | n3 n4 n5", "2 answer n1, 3 cut off", [True, True]),
        ("n1 | n2 n3 n4 n5", "1 answers n1, 4 cut off", [True, False]),
    ],
)
async def test_partition_accounts_for_all_nodes_and_for_listings(nodes, sides, headline, failing):
    urls = serve(nodes, links_between(sides))
    assert f"5 nodes, {headline}," in (await run("status", *urls)).stdout
    shown = json.loads((await run("status --json", *urls)).stdout)["reachability"]["sides"]
    assert ["listings, ranges and queries" in side["clients"] for side in shown] == failing


async def test_advertised_addresses_are_never_asked(nodes):
    done = await run("status", serve(nodes, N1_ISOLATED)[0])
    assert "view from n1" in done.stdout
    assert [name for name, node in nodes.items() if node.asked] == ["n1"]


async def test_one_specified_node_of_a_local_cluster_is_judged_alone(nodes, monkeypatch):
    urls = dict(zip(nodes, serve(nodes, N1_ISOLATED), strict=True))
    monkeypatch.setattr(status, "urls_of_local_cluster", lambda _: urls)
    for name, exit_code in [("n1", 6), ("n2", 5)]:
        done = await run("status --check", urls[name])
        assert (done.exit_code, "Partitioned" in done.stdout) == (exit_code, True)
    shown = json.loads((await run("status --json", urls["n2"])).stdout)
    assert (shown["verdict"]["away"], shown["reachability"]["partitioned"]) == (["n1"], True)


async def test_local_admin_password_is_sent_only_to_its_own_node(nodes, monkeypatch, tmp_path):
    urls = dict(zip(nodes, serve(nodes, N1_ISOLATED), strict=True))
    monkeypatch.setattr(status, "urls_of_local_cluster", lambda _: urls)
    port = urls["n1"].rpartition(":")[2]
    settings = tmp_path / "node.toml"
    settings.write_text(f'[node]\nnode_id = "n1"\ndata_dir = "."\nhttp_port = {port}\n')
    (tmp_path / "local-admin").write_text("local-admin:secret")
    (tmp_path / "local-admin").chmod(0o600)
    done = await asyncio.to_thread(CliRunner().invoke, main, ["status", f"--config={settings}"])
    assert done.exit_code == 0, done.output
    assert [name for name, node in nodes.items() if node.asked] == ["n1"]
    assert "instead of using --config" in done.stdout


@pytest.mark.parametrize("http_status", [200, 401, 403, 503])
async def test_unusable_response_is_reported_with_its_address(nodes, http_status):
    urls = serve(nodes, N1_ISOLATED)
    nodes["n2"].says("GET /admin/members", status=http_status, body=b"\x1b[2J")
    output = (await run("status", *urls[:2])).stdout
    assert "view from n1" in output
    assert (urls[1] in output, "\x1b" in output) == (True, False)


async def test_password_in_a_rejected_url_is_not_printed(nodes):
    urls = serve(nodes, N1_ISOLATED)
    for line in ("status", "status --json"):
        done = await run(line, urls[0], f"http://ann:secret@{nodes['n2'].address}")
        assert "secret" not in done.output


async def test_node_of_another_cluster_is_not_a_side(nodes):
    urls = serve(nodes, N1_ISOLATED)
    foreign = replace(views(5)["n2"][1], cluster="other")
    nodes["n2"].reports("/admin/members", msgspec.to_builtins(foreign))
    assert "not a member" in (await run("status", *urls[:2])).stdout


async def test_node_without_health_status_is_neither_down_nor_a_side(nodes):
    urls = serve(nodes, N1_ISOLATED)
    nodes["n1"].says("GET /admin/health", status=503)
    done = await run("status --check", *reversed(urls))
    assert (done.exit_code, "n1 is running" in done.stdout) == (5, True)
    assert not {"down", "Partitioned:"} & set(done.stdout.split())


async def test_survey_ends_if_no_address_responds(nodes, monkeypatch):
    monkeypatch.setattr(status_survey, "ROUND_S_MAX", 0.01)
    monkeypatch.setattr(status_survey, "fetch_member_list", lambda _: asyncio.Event().wait())
    assert "no response in time" in (await run("status", *serve(nodes, N1_ISOLATED))).stdout


async def test_readme_partition_fits_24_lines_of_80_columns(nodes):
    quorums = {
        needing(3, 2): ["bucket type 'default'"],
        needing(3, 2, 2, sloppy=False): ["bucket type 'demo-consistent'"],
    }
    broken = links_between("n1 n2 | n3 n4 n5")
    urls = serve(nodes, broken, quorums=quorums, n1={"event_loop_lag_ms": 0.1})
    lines = (await run("status", *urls, columns=80)).stdout.splitlines()
    assert "Partitioned: n1, n2 | n3, n4, n5" in lines
    assert sum(math.ceil(max(len(line), 1) / 80) for line in lines) <= 24
