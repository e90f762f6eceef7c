"""How `dynamo gossip` combines and prints the reports of nodes."""

import msgspec
import pytest

from dynamo.commands.gossip import _print_reports
from dynamo.core.reports.gossip import GossipReport
from tests.unit.commands.asked import fake_node
from tests.unit.commands.reporting import run, words


def report(number, side, *, nodes=4, learned_ms=None, digest="aa"):
    change = {"id": "01", "text": "news", "learned_at_ms": learned_ms}
    members = [
        {"node": f"n{one}", "opinion": "up" if one in side else "down"}
        for one in range(1, nodes + 1)
    ]
    changes = [change] if learned_ms else []
    return {
        "node": f"n{number}",
        "now_ms": 9000,
        "digest": digest,
        "members": members,
        "changes": changes,
    }


def reaches(node, *reports):
    node.reports("/admin/gossip", reports[0])
    node.reports("/admin/each/gossip", {one["node"]: one for one in reports})


async def test_gossip_combines_reports_from_both_sides_of_partition(node):
    reaches(node, report(1, {1, 2}, learned_ms=1040), report(2, {1, 2}, learned_ms=1000))
    assert "No report from n3,n4" in (await run("gossip", node.url)).stdout
    async with fake_node() as other, fake_node() as broken:
        reaches(other, report(3, {3, 4}), report(4, {3, 4}, digest="bb"))
        shown = words(await run("gossip", broken.url, node.url, other.url))
    assert ["seen", "by", "n2", "up", "up", "down", "down"] in shown
    assert ["seen", "by", "n4", "down", "down", "up", "up"] in shown
    assert ["news", "8", "s", "+40", "ms", "first", "known", "-"] in shown


async def test_restarted_node_is_not_reported_as_missing_older_change(node):
    restarted = report(2, {1, 2}, nodes=2, learned_ms=5000, digest="bb")
    restarted["changes"][0] |= {"id": "02", "text": "restart"}
    reaches(node, report(1, {1, 2}, nodes=2, learned_ms=1000), restarted)
    shown = words(await run("gossip", node.url))
    assert ["news", "8", "s", "first", "?"] in shown
    assert ["restart", "4", "s", "-", "first"] in shown


async def test_gossip_summarizes_hundred_nodes(node):
    up = range(1, 100)
    reaches(node, *(report(one, up, nodes=100, learned_ms=1000 + one) for one in up))
    done = await run("gossip", node.url)
    assert ["news", "8", "s", "n1", "n99", "+98", "ms", "99", "of", "99"] in words(done)
    assert "99 of 100 up (unreachable: n100)" in done.stdout
    assert (len(done.stdout) < 500, len(node.asked)) == (True, 2)


async def test_gossip_fails_without_reports(node):
    assert (await run("gossip", node.url)).exit_code == 1


@pytest.mark.parametrize("count", [5, 9])
def test_gossip_fits_into_80_columns(console, count):
    reports = {}
    for number in range(1, count):
        one = report(number, {number}, nodes=count, learned_ms=1000 + 100 * number)
        one["changes"][0] |= {"text": "the properties of bucket news changed", "learned_from": "n1"}
        for member in one["members"]:
            member["since_ms"] = 0
        reports[one["node"]] = msgspec.convert(one, GossipReport)
    _print_reports(console, 80, [*reports, f"n{count}"], reports, last=5)
    shown = console.file.getvalue()
    assert max(map(len, shown.splitlines())) <= 80
    assert "the properties of bucket news changed (8 s ago)" in shown
    assert "n4: +300 ms via n1" in shown
