"""Output and exit status of `dynamo hints` and `dynamo hints wait`."""

import asyncio
import json

import msgspec
import pytest

from dynamo.commands import hints
from tests.unit.commands.reporting import knows, run, words
from tests.unit.commands.responses import EACH, hold, kept
from tests.unit.core.reports.networks import views
from tests.unit.http.nodes import until


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch):
    monkeypatch.setattr(hints, "POLL_S", 0.001)


async def polled(node):
    node.asked.clear()
    await until(lambda: any(path == EACH for _, path, *_ in node.asked))


async def test_hints_are_listed_by_holder_and_target(node):
    rows = [kept("n3", 2, reachable=False), kept("n4", 1, removed=True, oldest_age_s=None)]
    knows(node, 3)
    hold(node, n1=[], n2=rows, n3=None)
    done = await run("hints", node.url)
    assert words(done)[1:] == [
        ["n2", "n3", "2", "200", "62", "s", "down"],
        ["n2", "n4", "1", "100", "?", "removed"],
    ]
    assert (done.exit_code, "no response from n3" in done.stderr) == (0, True)
    shown = json.loads((await run("hints --json", node.url)).stdout)
    assert shown == {"n1": [], "n2": rows, "n3": None}


@pytest.mark.parametrize(
    ("state", "target", "note"),
    [
        ("active", {}, "do not cause stale reads"),
        ("active", {"room_bytes": 0}, "can cause stale reads: n2 cannot store them"),
        ("active", None, "may cause stale reads: n2 did not report"),
        ("disabled", {}, "`hints_before_reads`"),
    ],
)
async def test_note_says_whether_hints_can_cause_stale_reads(node, state, target, note):
    knows(node, 2)
    if target is None:
        node.says("GET /admin/health", status=503, body=b"overloaded\n")
    else:
        health, _ = views(2, n2=target)["n1"]
        node.reports("/admin/health", msgspec.to_builtins(health))
    hold(node, n1=[kept("n2", 2, early_delivery=state)], n2=[])
    done = await run("hints", node.url)
    assert (done.exit_code, len(words(done))) == (0, 2)
    assert note in done.stderr
    shown = json.loads((await run("hints --json", node.url)).stdout)
    assert shown["n1"][0]["early_delivery"] == state


@pytest.mark.parametrize("known", [1, 2])
async def test_joining_node_reports_only_own_hints(node, known):
    knows(node, known)
    hold(node)
    node.says(f"GET {EACH}", status=503, body=b"joining\n")
    done = await run("hints", node.url)
    assert (done.exit_code, done.stdout) == (0, "n1 holds no hints\n")
    assert ("no response from n2" in done.stderr) == (known == 2)


async def test_wait_timeout_lists_remaining_hints_and_unresponsive_nodes(node):
    knows(node, 3)
    hold(node, n1=[], n2=[kept("n3", 20)], n3=None)
    done = await run("hints wait --timeout-s 0.01", node.url)
    assert (done.exit_code, done.stdout) == (5, "")
    assert done.stderr.splitlines() == [
        "hints still pending: n2 holds 20 for n3",
        "no response from n3; the results are incomplete",
    ]


async def test_wait_tolerates_starting_node_and_ignores_newer_hints(node):
    knows(node, 3)
    node.says(f"GET {EACH}", status=503, body=b"joining\n")
    waiting = asyncio.create_task(run("hints wait", node.url))
    await polled(node)
    hold(node, n1=[], n2=[kept("n3", 20)], n3=[])
    await polled(node)
    assert not waiting.done()
    hold(node, n1=[kept("n2", 1)], n2=[kept("n1", 1)], n3=None)
    assert (await waiting).exit_code == 0


async def test_notes_name_slow_links_and_stalls_without_changing_the_table(node):
    link = {"peer": "n2", "bytes_per_s": 50_000, "is_full": True, "left_bytes": 10**6, "left_s": 20}
    slow = kept("n2", 2, stalled_s=0, slow_link=link)
    stalled = kept("n3", 1, stalled_s=45, stall_cause="rejected")
    knows(node, 3)
    hold(node, n1=[slow, stalled], n2=[], n3=[])
    done = await run("hints", node.url)
    assert (done.exit_code, [row[-1] for row in words(done)[1:]]) == (0, ["up", "up"])
    link_note, stall_note, _ = done.stderr.splitlines()
    assert all(part in link_note for part in ("n1 and n2", "50.0 kB/s", "20 s left"))
    assert all(part in stall_note for part in ("n1 to n3", "45 s", "log of n1"))
    assert json.loads((await run("hints --json", node.url)).stdout)["n1"] == [slow, stalled]
