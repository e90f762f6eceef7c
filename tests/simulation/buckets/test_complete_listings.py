"""A listing, count or query is complete or fails, whichever nodes are down or hold hints."""

import asyncio
import json
from contextlib import contextmanager
from itertools import combinations

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.commands.rebalance_printing import print_rebalance_status
from dynamo.core.ids import Bucket
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import BadRequest
from dynamo.node.coverage import hinted_keys
from dynamo.node.coverage.empty_gateways import CHECK_INTERVAL_S
from dynamo.node.coverage.hint_survey import STRICT_WAIT_S_MAX, WAIT_S_MAX
from dynamo.node.repair.hint_finder import HintFinder
from dynamo.rpc.messages.hints import FindHints
from tests.planted import healing_bugs
from tests.planted.replacing import replaced
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.conditions.http_ports import HttpPorts

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

KEYS = sorted(f"k{number}" for number in range(30))
HEADERS = {"Content-Type": "text/plain", "X-Riak-Index-t_bin": "x"}
STRICT = "/buckets/b/keys?keys=true&sloppy_quorum=false"
RESULTS = {
    "/buckets/b/keys?keys=true": KEYS,
    "/buckets/b/keys?prefix=k": KEYS,
    STRICT: KEYS,
    "/buckets/b/index/t_bin/x?r=2": KEYS,
    "/buckets/b/count?allow_partial=false": len(KEYS),
    "/buckets?buckets=true": ["b"],
}
WITH_PENDING_HINTS = RESULTS | {STRICT: "not-ready"}
NOTICED_S = 3.0


def with_cluster(program, *, nodes=5):
    """Nothing is repaired, unless the program enables handoff."""

    async def scenario(world):
        world.switch_repairs({"hinted_handoff": False, "anti_entropy": False, "read_repair": False})
        await world.start_all()
        await program(world, HttpPorts(world))

    in_world(1, WorldOptions(nodes=nodes, seeds=nodes, partitions=16), scenario)


async def write_without(world, ports, absent):
    """Write all keys through the last node, while the `absent` ones are down."""
    for name in absent:
        world.crash(name)
    await asyncio.sleep(NOTICED_S)
    for key in KEYS:
        reply = await ports.ask(world.names[-1], "PUT", f"/buckets/b/keys/{key}", HEADERS, b"x")
        assert reply.status == 204
    await asyncio.gather(*map(world.start, absent))
    await asyncio.sleep(NOTICED_S)


async def ask(ports, node, path):
    """The sorted result, or the error code."""
    reply = await ports.ask(node, "GET", path)
    if reply.status != 200:
        assert reply.status == 503
        return reply.headers["x-dynamo-error"]
    [result] = json.loads(reply.body).values()
    return sorted(result) if isinstance(result, list) else result


async def ask_all(ports, node):
    return {path: await ask(ports, node, path) for path in RESULTS}


def test_listing_includes_hints_that_are_not_delivered():
    async def program(world, ports):
        await write_without(world, ports, ["n1", "n2", "n3"])
        began_s = world.loop.time()
        assert await ask_all(ports, "n1") == WITH_PENDING_HINTS
        assert world.loop.time() - began_s < len(RESULTS) * WAIT_S_MAX + STRICT_WAIT_S_MAX
        marked = await ports.ask("n1", "GET", "/buckets/b/keys?keys=true&allow_partial=true")
        assert json.loads(marked.body)["partial"]
        world.loop.call_later(WAIT_S_MAX / 2, world.switch_repairs, {"hinted_handoff": True})
        assert await ask_all(ports, "n1") == RESULTS

    with_cluster(program)


def test_listing_omits_keys_that_undelivered_hints_delete():
    async def program(world, ports):
        await write_without(world, ports, [])
        reads = {key: await ports.ask("n5", "GET", f"/buckets/b/keys/{key}") for key in KEYS}
        absent = ["n1", "n2", "n3"]
        for name in absent:
            world.crash(name)
        await asyncio.sleep(NOTICED_S)
        for key, read in reads.items():
            context = {"X-Riak-Vclock": read.headers["x-riak-vclock"]}
            assert (
                await ports.ask("n5", "DELETE", f"/buckets/b/keys/{key}", context)
            ).status == 204
        await asyncio.gather(*map(world.start, absent))
        await asyncio.sleep(NOTICED_S)
        empty = {path: type(result)() for path, result in RESULTS.items()}
        assert await ask_all(ports, "n1") == empty | {STRICT: "not-ready"}

    with_cluster(program)


def test_listing_includes_hints_while_another_node_is_down():
    async def program(world, ports):
        await write_without(world, ports, ["n1", "n2", "n3"])
        world.crash("n4")
        await asyncio.sleep(NOTICED_S)
        assert await ask_all(ports, "n1") == WITH_PENDING_HINTS

    with_cluster(program)


def test_query_fails_if_its_hints_exceed_the_memory_limit(monkeypatch):
    async def program(world, ports):
        await write_without(world, ports, ["n1", "n2", "n3"])
        refused = {"/buckets/b/index/t_bin/x?r=2": "not-ready"}
        assert await ask_all(ports, "n1") == WITH_PENDING_HINTS | refused

    monkeypatch.setattr(hinted_keys, "MEMORY_BYTES_MAX", 4000)  # enough for any one partition
    with_cluster(program)


def test_listing_does_without_gateways_that_are_down():
    async def program(world, ports):
        await write_without(world, ports, [])
        gateways = [world.add_machine(weight=0) for _ in range(2)]
        for name in gateways:
            await world.start(name)
        await asyncio.sleep(4 * CHECK_INTERVAL_S)
        for name in ["n1", *gateways]:
            world.crash(name)
        await asyncio.sleep(NOTICED_S)
        assert await ask_all(ports, "n2") == RESULTS

    with_cluster(program)


def test_listing_needs_gateways_that_still_hold_the_hints_of_a_stand_in():
    async def program(world, ports):
        await write_without(world, ports, ["n1", "n2", "n3"])
        await change_membership(world, MembershipChanges(weight={"n4": 0, "n5": 0}))
        view = world.node("n1").view
        await until(lambda: view.placement.replica_nodes == {"n1", "n2", "n3"}, within_s=300)
        await asyncio.sleep(4 * CHECK_INTERVAL_S)
        for name in ("n4", "n5"):
            assert not world.node(name).stores.hints.is_empty
            world.crash(name)
        await asyncio.sleep(NOTICED_S)
        assert set((await ask_all(ports, "n1")).values()) == {"quorum-not-met"}

    with_cluster(program)


def test_hints_of_other_buckets_do_not_delay_a_listing():
    async def program(world, ports):
        await write_without(world, ports, ["n1", "n2", "n3"])
        assert await ask(ports, "n1", "/buckets/other/keys?keys=true") == []

    with_cluster(program)


@pytest.mark.parametrize("is_down", [False, True])
def test_listing_does_without_one_node_that_is_behind_or_down(is_down):
    async def program(world, ports):
        await write_without(world, ports, ["n1"])
        if is_down:
            world.crash("n1")
        for node in world.running_nodes():
            assert await ask_all(ports, node.view.me) == RESULTS

    with_cluster(program)


def test_three_nodes_list_while_one_is_behind_and_another_is_down():
    async def program(world, ports):
        await write_without(world, ports, ["n1"])
        world.crash("n2")
        assert await ask_all(ports, "n1") == RESULTS

    with_cluster(program, nodes=3)


def test_listing_fails_if_any_two_nodes_are_down():
    """They may have acknowledged writes on their own, even if they share no partition."""

    async def program(world, ports):
        for pair in combinations(["n1", "n2", "n5"], 2):
            for name in pair:
                world.crash(name)
            assert set((await ask_all(ports, "n8")).values()) == {"quorum-not-met"}
            await asyncio.gather(*map(world.start, pair))
            await asyncio.sleep(NOTICED_S)

    with_cluster(program, nodes=8)


def test_bucket_with_fewer_replicas_is_listed_or_the_listing_fails():
    async def program(world, ports):
        bucket = Bucket(b"default", b"b")
        await world.call("n1", lambda node: node.bucket_properties.change(bucket, {"n_val": 1}))
        await asyncio.sleep(NOTICED_S)
        await until(lambda: not world.node("n1").view.placement.resizing, within_s=120)
        await ports.ask("n1", "PUT", "/buckets/b/keys/k", HEADERS, b"x")
        outcomes = []
        for name in world.names:
            world.crash(name)
            await asyncio.sleep(NOTICED_S)
            other = next(world.running_nodes()).view.me
            outcomes.append(await ask(ports, other, "/buckets?buckets=true"))
            await world.start(name)
            await asyncio.sleep(NOTICED_S)
        assert sorted(outcomes, key=str) == [*[["b"]] * 4, "quorum-not-met"]

    with_cluster(program)


async def set_n_val(world, n_val):
    bucket = Bucket(b"default", b"b")
    await world.call("n1", lambda node: node.bucket_properties.change(bucket, {"n_val": n_val}))
    await asyncio.sleep(4 * NOTICED_S)


def is_resizing(world):
    return any(node.view.replica_count_overrides.is_changing for node in world.running_nodes())


def check_increase_of_n_val(*, is_holder_down=False):
    async def program(world, ports):
        await set_n_val(world, 1)
        await write_without(world, ports, ["n1"])
        holders = [node.view.me for node in world.running_nodes() if not node.stores.hints.is_empty]
        down = holders[:1] if is_holder_down else []
        for name in down:
            world.crash(name)
        world.switch_repairs({"hinted_handoff": is_holder_down})
        await set_n_val(world, 3)
        path = "/buckets/b/keys?keys=true"
        assert await ask(ports, "n1", path) in (KEYS, "quorum-not-met"), "incomplete"
        assert "may hold undelivered hints" in world.node("n1").rebalancing.incoming_moves.obstacle
        await asyncio.gather(*map(world.start, down))
        world.switch_repairs({"hinted_handoff": True})
        await until(lambda: not is_resizing(world), within_s=60)
        world.crash("n1")
        await asyncio.sleep(NOTICED_S)
        assert await ask_all(ports, "n2") == RESULTS

    with_cluster(program)


@pytest.mark.parametrize("is_holder_down", [False, True])
def test_increase_of_n_val_waits_for_older_hints(is_holder_down):
    check_increase_of_n_val(is_holder_down=is_holder_down)


@pytest.mark.parametrize("nodes", [3, 4])
def test_status_names_the_command_that_unblocks_an_increase_of_n_val(nodes, capsys):
    async def program(world, _ports):
        await set_n_val(world, 2)
        world.crash("n3")
        await set_n_val(world, 3)
        print_rebalance_status(await world.call("n1", lambda node: node.reports.moves.get()))
        advice = capsys.readouterr().out
        assert ("dynamo remove n3" in advice) == (nodes == 3) != ("--dead n3" in advice)
        if nodes == 3:
            with pytest.raises(BadRequest, match="only 2 would remain"):
                await change_membership(world, MembershipChanges(dead=["n3"]))
            await world.call("n1", lambda node: node.removal.remove("n3", even_if_up=False))
        else:
            await change_membership(world, MembershipChanges(dead=["n3"]))
        await until(lambda: not is_resizing(world), within_s=60)

    with_cluster(program, nodes=nodes)


def test_planted_bug_raises_n_val_despite_older_hints():
    planted = healing_bugs.raises_n_val_despite_older_hints()
    with planted, pytest.raises(AssertionError, match="incomplete"):
        check_increase_of_n_val()


@contextmanager
def surveys_answered_late(delay_s):
    def delayed(answer):
        def answer_later(finder, request: FindHints, incoming):
            asyncio.get_running_loop().call_later(delay_s, answer, finder, request, incoming)

        return answer_later

    with replaced(HintFinder, "_on_request", delayed):
        yield


def test_short_timeout_is_not_blamed_on_healthy_nodes():
    async def program(world, ports):
        paths = [f"{path}&timeout=50" for path in RESULTS if "/count" not in path]
        for path in paths:
            assert await ask(ports, "n1", path) == "timeout", path
        for name in ("n2", "n3"):
            world.crash(name)
        await asyncio.sleep(NOTICED_S)
        for path in paths:
            assert await ask(ports, "n1", path) == "quorum-not-met", path

    with surveys_answered_late(0.1):
        with_cluster(program)


def check_handoff_between_first_page_and_survey():
    async def program(world, ports):
        await write_without(world, ports, ["n1", "n2", "n3"])
        listing = asyncio.ensure_future(ask(ports, "n1", "/buckets/b/index/t_bin/x"))
        await asyncio.sleep(0.1)
        world.switch_repairs({"hinted_handoff": True})
        handoffs = [node.maintenance.handoff for node in world.running_nodes()]
        await asyncio.gather(*(handoff.wait_for_delivery(1) for handoff in handoffs))
        assert not listing.done()
        assert await listing == KEYS

    with surveys_answered_late(1.5):
        with_cluster(program)


def test_first_page_is_read_again_if_hints_were_delivered_during_the_survey():
    check_handoff_between_first_page_and_survey()


def test_planted_bug_keeps_the_outdated_first_page():
    with healing_bugs.forgets_delivered_hints(), pytest.raises(AssertionError, match="k0"):
        check_handoff_between_first_page_and_survey()
