"""Output and exit status of `dynamo status`."""

import asyncio
import json

import msgspec
import pytest
from aiohttp.test_utils import unused_port
from msgspec.structs import replace

from dynamo.commands import status
from dynamo.core.reports.hidden_writes import NodeHiddenWrites, add_up_hidden_writes
from dynamo.core.reports.local_copies import KeptHints
from dynamo.core.reports.tombstones import ExpiredKeys
from dynamo.core.reports.traffic import Traffic
from dynamo.core.reports.traffic_rankings import KeyWithSiblings
from dynamo.core.reports.verdict import Health, judge_health
from tests.support.http_client import serving
from tests.unit.commands.asked import fake_node
from tests.unit.commands.reporting import knows, run, words
from tests.unit.core.reports.situations import NOW_MS, situation
from tests.unit.http.nodes import running, until

HINT_USAGE = {"hints_bytes": 990, "hints_bytes_max": 1000, "hints_refused_total": 141}


def is_in(node, now, *, verdict=None, level=13, **more):
    knows(node, len(now.nodes), level=level)
    health = Health(
        node="n1",
        cluster="c",
        at_ms=NOW_MS,
        epoch=1,
        level=level,
        verdict=verdict or judge_health(now),
        nodes=[replace(one, version=one.vitals and "0.2.0") for one in now.nodes],
        moving=now.moving,
        **more,
    )
    node.reports("/admin/health", msgspec.to_builtins(health))
    node.reports("/admin/each/stats", {one.node: one.vitals and HINT_USAGE for one in now.nodes})


def starts(node):
    knows(node, 3)
    node.reports("/stats", HINT_USAGE)
    for path in ("/ping", "/admin/health", "/admin/each/stats"):
        node.says(f"GET {path}", status=503, body=b"joining\n")


async def test_dead_node_is_down_even_if_its_address_is_reused(node):
    is_in(node, situation(3, down=["n3"]))
    done = await run("status", node.url)
    first, _, n1, _, n3, *_ = map(" ".join, words(done))
    assert first.startswith("cluster c, 3 nodes, 2 answer, level 13")
    assert n1.startswith("n1 up 256 1.0 GB 10.0 GB 0, 99% full, 141 rejected 0.2.0")
    assert n3.startswith("n3 down 256 ? ? ? ?")
    assert (done.exit_code, "all reads and writes" in done.stdout) == (0, True)


async def test_partition_has_one_remedy(node):
    is_in(node, situation(3, down=["n2", "n3"]))
    printed = (await run("status", node.url)).stdout
    assert (printed.count("What to do"), printed.count("Same cause")) == (1, 1)


async def test_key_with_many_siblings_is_named_if_permitted_and_does_not_fail_check(node):
    is_in(node, situation(3))
    key = KeyWithSiblings("default", "carts", "[red]\x1b\n\udcff", 40, 0)
    traffic = Traffic(requests_s=1, hot=[], notable=[], silent=[], siblings=[key])
    node.reports("/admin/traffic", msgspec.to_builtins(traffic))
    node.reports("/admin/me", {"may_list_all_keys": True})
    named = await run("status --check", node.url)
    assert r"'carts/[red]\x1b\n\udcff' had 40 siblings" in named.stdout
    node.says("GET /admin/traffic", status=403)
    denied = await run("status --check --json", node.url)
    assert json.loads(denied.stdout)["traffic_notes"] is None
    assert (named.exit_code, denied.exit_code) == (0, 0)


@pytest.mark.parametrize("rights", [{}, {"may_list_all_keys": False}])
async def test_traffic_is_not_requested_without_permission(node, rights):
    is_in(node, situation(3))
    node.reports("/admin/me", rights)
    assert (await run("status --check", node.url)).exit_code == 0
    assert "/admin/traffic" not in [path for _, path, *_ in node.asked]


@pytest.mark.parametrize(("siblings_max", "is_named"), [(4, True), (100, False)])
async def test_sibling_note_precedes_a_low_limit(node, siblings_max, is_named):
    is_in(node, situation(3, n2={"siblings_max": siblings_max}))
    key = KeyWithSiblings("default", "carts", "alice", 2, 0)
    traffic = Traffic(requests_s=1, hot=[], notable=[], silent=[], siblings=[key])
    node.reports("/admin/traffic", msgspec.to_builtins(traffic))
    node.reports("/admin/me", {"may_list_all_keys": True})
    assert ("carts/alice" in (await run("status", node.url)).stdout) is is_named


async def test_json_includes_peer_votes(node):
    is_in(node, situation(3, down=["n3"], n2={"unreached": []}))
    shown = json.loads((await run("status --json", node.url)).stdout)
    assert (shown["cluster"], shown["verdict"]["tone"]) == ("c", "warn")
    assert [(m["node"], m["up_say"], m["asked"], m["hint_room"]) for m in shown["members"]] == [
        ("n1", 1, 1, HINT_USAGE),
        ("n2", 1, 1, HINT_USAGE),
        ("n3", 1, 2, None),
    ]


@pytest.mark.parametrize(("down", "exit_code"), [([], 0), (["n3"], 5), (["n2", "n3"], 6)])
async def test_check_exit_code_follows_verdict(node, down, exit_code):
    is_in(node, situation(3, down=down))
    assert (await run("status --check", node.url)).exit_code == exit_code


async def test_starting_node_fails_check_and_is_queried_last(node):
    starts(node)
    assert (await run("status", node.url)).exit_code == 0
    assert (await run("status --check", node.url)).exit_code == 5
    async with fake_node() as other:
        is_in(other, situation(3))
        other.says("GET /ping")
        assert (await run("status --check", node.url, other.url)).exit_code == 0


async def test_wait_returns_when_rebuild_finishes(node, monkeypatch):
    monkeypatch.setattr(status, "POLL_S", 0.001)
    is_in(node, situation(3, n2={"refills": True}))
    assert (await run("status --wait-s 0", node.url)).exit_code == 5
    node.asked.clear()
    waiting = asyncio.create_task(run("status --wait-s 60", node.url))
    await until(lambda: len(node.asked) > 3)
    is_in(node, situation(3))
    assert (await waiting).exit_code == 0


@pytest.mark.parametrize("is_due", [True, False])
async def test_pending_upgrade_is_reported_without_failing_check(node, is_due):
    is_in(node, situation(3), level=12, can_upgrade=is_due)
    done = await run("status --check", node.url)
    assert (done.exit_code, "dynamo cluster upgrade" in done.stdout) == (0, is_due)


async def test_unprotected_port_is_reported_without_failing_check(node):
    is_in(node, situation(3, n2={"is_unprotected": True}))
    done = await run("status --check", node.url)
    assert (done.exit_code, "reach n2 without a password" in done.stdout) == (0, True)


async def test_saturation_is_reported_without_failing_check(node):
    saturated = {"event_loop_lag_ms": 23.0, "is_saturated": True}
    is_in(node, situation(3, n1={"event_loop_lag_ms": 0.0}, n2=saturated))
    done = await run("status --check", node.url)
    assert "lowest 0.0 ms, highest 23.0 ms" in done.stdout  # n3 runs an older release
    assert "node-saturated" in done.stdout
    assert (done.exit_code, "Add nodes" in done.stdout) == (0, True)


@pytest.mark.parametrize("other_lags", [False, True])
async def test_saturation_by_queues_is_not_blamed_on_lag(node, other_lags):
    queueing = {"event_loop_lag_ms": 1.0, "is_saturated": True, "is_saturated_by_queues": True}
    is_in(node, situation(3, n1={"is_saturated": other_lags}, n2=queueing))
    text = " ".join((await run("status --check", node.url)).stdout.split())
    assert "keep queueing on n2," in text
    assert "which workload is waiting" in text
    assert ("CPU time" in text) == ("running short on n1," in text) == other_lags


async def test_rows_end_with_the_addresses_that_scripts_read(node):
    is_in(node, situation(1, n1={"event_loop_lag_ms": 1.0}))
    _, _, n1, *_ = words(await run("status", node.url))
    assert n1[-2:] == [node.address, "n1.storage.eu-central.example.org:9098"]


async def test_duplicate_node_is_reported_with_both_addresses(node):
    is_in(node, situation(3, n2={"duplicates": {"n3": "twin:9098"}}))
    assert "example.org:9098 and twin:9098" in (await run("status", node.url)).stdout
    members = json.loads((await run("status --json", node.url)).stdout)["members"]
    assert [len(member["runs_twice_at"]) for member in members] == [0, 0, 2]


async def test_expired_key_backlog_is_reported_with_escaped_reason(node):
    expired = ExpiredKeys(
        keys=12_000, size_bytes=14 * 10**6, obstacle="n3\x1b[2J cannot be reached"
    )
    is_in(node, situation(3, down=["n3"], n2={"expired": expired}))
    output = (await run("status", node.url)).stdout
    assert "12,000 expired keys (14.0 MB)" in output
    assert "n3\\x1b[2J" in output


async def test_expired_key_backlog_is_added_up_over_nodes(node):
    local_health = {
        "expired": ExpiredKeys(keys=1250, size_bytes=10**6, obstacle="n3 cannot be reached")
    }
    is_in(node, situation(3, down=["n3"], n1=local_health, n2=local_health))
    assert "2,500 replicas of expired keys (2.0 MB)" in (await run("status", node.url)).stdout


async def test_obstacle_to_collection_names_its_node_if_the_nodes_disagree(node):
    first = ExpiredKeys(keys=2, size_bytes=20, obstacle="n2 cannot be reached")
    second = ExpiredKeys(keys=1, size_bytes=10, obstacle="n1 cannot be reached")
    is_in(node, situation(3, n1={"expired": first}, n2={"expired": second}))
    assert "n2 cannot be reached (seen from n1)" in (await run("status", node.url)).stdout


async def test_unplanned_restarts_are_shown_and_do_not_fail_check(node):
    is_in(node, situation(3, n1={"unplanned_restarts": 0}))
    assert "restart" not in (await run("status", node.url)).stdout
    earlier = {"unplanned_restarts": 1, "unplanned_restart_age_s": 900}
    later = {"unplanned_restarts": 2, "unplanned_restart_age_s": 5}
    is_in(node, situation(3, n2=earlier, n3=later))
    done = await run("status --check", node.url)
    assert "3 unplanned restarts of n2 and n3 in 24 h, last 5 s ago" in done.stdout
    assert done.exit_code == 0


async def test_addresses_are_not_truncated_on_narrow_terminal(node):
    is_in(node, situation(1))
    output = (await run("status", node.url, columns=40)).stdout.split()
    assert {node.address, "n1.storage.eu-central.example.org:9098"} <= set(output)


@pytest.mark.parametrize("line", ["status --check", "hints", "hints wait", "tombstones"])
async def test_status_fails_if_no_node_responds(line):
    assert (await run(line, f"http://127.0.0.1:{unused_port()}")).exit_code == 1


async def test_hidden_writes_are_reported_without_failing_check(node):
    is_in(node, situation(3, n2={"hidden_writes": 7}))
    count = NodeHiddenWrites(name=("default", "carts", "\x1b[red]alice"), writes=7, age_ms=0)
    report = add_up_hidden_writes({"n2": [count]}, NOW_MS)
    node.reports("/admin/hidden-writes", msgspec.to_builtins(report))
    done = await run("status --check", node.url)
    assert done.exit_code == 0
    assert all(word in done.stdout for word in ("'carts'", r"'\x1b[red]alice'", "allow_mult=true"))
    shown = json.loads((await run("status --json", node.url)).stdout)
    assert shown["hidden_writes"]["buckets"][0]["writes"] == 7


async def test_hidden_writes_are_counted_even_if_report_fails(node):
    is_in(node, situation(3, n2={"hidden_writes": 7}))
    node.says("GET /admin/hidden-writes", status=403, body=b"no\n")
    assert "7 concurrent writes" in (await run("status", node.url)).stdout


@pytest.mark.parametrize(
    ("layout", "unit", "is_recommended"),
    [
        ("abcabc", "node", True),
        ("abab", "node", True),
        ("abc", "node", False),
        ("abcabc", "machine", False),
        ("abcabc", "machine_pending", False),
    ],
)
async def test_quorum_unit_is_reported_without_failing_check(node, layout, unit, is_recommended):
    machines = {f"n{number}": machine for number, machine in enumerate(layout, 1)}
    now = situation(len(layout), machines=machines)
    now = replace(now, nodes=[replace(member, partitions=4) for member in now.nodes])
    is_in(node, now, quorum_unit=unit)
    done = await run("status --check", node.url)
    shown = None if unit == "node" else unit
    assert done.exit_code == 0
    assert ("--quorum-unit machine" in done.stdout) == is_recommended
    assert ("quorums count machines" in done.stdout) == bool(shown)
    assert ("pending" in done.stdout) == (unit == "machine_pending")
    assert json.loads((await run("status --json", node.url)).stdout).get("quorum_unit") == shown


async def test_waiting_nodes_are_shown_on_their_machine(node):
    now = situation(5)
    waiting = [replace(member, state="waiting") for member in now.nodes[3:]]
    is_in(node, replace(now, nodes=[*now.nodes[:3], *waiting]))
    node.reports("/admin/cluster", {"waiting_machines": {"n4": "n4", "n5": "n4"}})
    done = await run("status", node.url)
    assert "5 nodes on 4 machines" in done.stdout
    assert ["n5", "n4"] in [line[:2] for line in words(done)]


@pytest.mark.parametrize(("state", "possible"), [("active", False), ("disabled", True)])
async def test_status_says_whether_hints_can_cause_stale_reads(node, state, possible):
    well = situation()
    first, *others = well.nodes
    local_health = replace(
        first.vitals, hints=[KeptHints(target="n3", hints=5, early_delivery=state)]
    )
    is_in(node, replace(well, nodes=[replace(first, vitals=local_health), *others]))
    shown = json.loads((await run("status --json", node.url)).stdout)["verdict"]["stale_reads"]
    assert shown["possible"] is possible
    done = await run("status --check", node.url)
    assert (done.exit_code, shown["sentence"] in done.stdout) == (0, True)


def stalls_during_the_report():
    """n2 became suspect only after the other nodes had reported that they can reach it."""
    now = situation(3)
    n1, n2, n3 = now.nodes
    return replace(now, nodes=[n1, replace(n2, opinion="suspect", vitals=None), n3])


async def test_node_that_stalls_during_the_report_fails_check(node):
    is_in(node, stalls_during_the_report())
    done = await run("status --check", node.url)
    assert (done.exit_code, "did not send a health report" in done.stdout) == (5, True)


async def test_wait_outlasts_silence_that_an_earlier_release_reports_as_healthy(node, monkeypatch):
    healthy = judge_health(situation(3))
    steps = [
        lambda: is_in(node, situation(3, n2={"refills": True})),
        lambda: is_in(node, stalls_during_the_report(), verdict=healthy),
        lambda: is_in(node, situation(3)),
    ]
    ask = status._ask

    async def ask_after_next_step(urls):
        steps.pop(0)()
        return await ask(urls)

    monkeypatch.setattr(status, "POLL_S", 0)
    monkeypatch.setattr(status, "_ask", ask_after_next_step)
    assert ((await run("status --wait-s 600", node.url)).exit_code, steps) == (0, [])


async def test_starting_node_says_whom_it_is_waiting_for():
    async with running(joins=False) as waiting, serving(waiting) as server:
        url = f"http://127.0.0.1:{server.port}"
        done = await run("status --check", url)
        shown = json.loads((await run("status --json", url)).stdout)
    assert (done.exit_code, "waiting for n0" in done.stdout) == (5, True)
    assert shown["startup_wait"]["nodes"] == ["n0"]
