"""The demo's sequence diagrams, built from the traces of requests that meet undetected faults."""

import asyncio
from dataclasses import replace

import pytest

from chaos.demo.page.sequence import build_diagram
from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.receipts import Receipt, decode_receipt, encode_receipt
from dynamo.core.values import Value
from dynamo.errors import DynamoError
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.tracing import Trace
from tests.simulation.support.asking import put
from tests.simulation.support.copies import primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

OPTIONS = WorldOptions(nodes=5, partitions=8, weather=LatencyProfile(spike_share=0))
KEY = Key(b"default", b"b", b"k")
WRITE, READ = WriteQuorum(n=3, w=2), ReadQuorum(n=3, r=2)


async def start(world):
    """Store a value on all primaries. Returns the primaries and the other nodes."""
    await world.start_all()
    await put(world, "n1", KEY, "old", WriteQuorum(n=3, w=3))
    await asyncio.sleep(1)
    owners = primaries(world.node("n1"), KEY)
    return owners, [name for name in world.names if name not in owners]


async def diagram_steps(world, at, quorum, timeout_s=5):
    """Send a traced read or write, and return the steps of its diagram."""

    async def send(node):
        trace, failed = Trace(node.stopwatch_s, node.stragglers), False
        until_s, scope = world.loop.time() + timeout_s, RequestScope(timeout_s, trace)
        try:
            if isinstance(quorum, ReadQuorum):
                await node.coordinator.get(KEY, quorum, scope)
            else:
                value = Value(body=b"new")
                await node.coordinator.put(KEY, value, None, quorum, Conflicts.SIBLINGS, scope)
        except DynamoError:
            failed = True
        await trace.wait_for_all_answers(until_s)
        receipt = decode_receipt(encode_receipt(trace.receipt()))
        return build_diagram("request", at, receipt, "", failed=failed)

    return (await world.call(at, send)).steps


async def diagram_rows(world, at, quorum, timeout_s=5):
    return [(step.kind, *step.path) for step in await diagram_steps(world, at, quorum, timeout_s)]


def assert_in_order(rows, *expected):
    remaining = iter(rows)
    assert all(row in remaining for row in expected), rows


def test_diagram_shows_the_probe_of_a_bypassed_coordinator():
    async def scenario(world):
        (first, second, third), (other, _) = await start(world)
        world.pause(first)
        world.network.link(other, third).base_s = 0.05
        assert_in_order(
            await diagram_rows(world, other, WRITE),
            ("request", other, first),
            ("missing", first, other),
            ("request", other, second),
            ("reply", third, second),
            ("met",),
            ("missing", first, second),
            ("reply", second, other),
            ("reply", other, "client"),
        )

    in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("quorum", [WRITE, READ], ids=["write", "read"])
def test_diagram_shows_a_hedge_to_a_stand_in_when_primaries_are_paused(quorum):
    async def scenario(world):
        (first, *paused), others = await start(world)
        for name in paused:
            world.pause(name)
        rows = await diagram_rows(world, first, quorum)
        stand_in = next(row[2] for row in rows if row[0] == "hedge" and row[2] in others)
        # A read first asks only R primaries, so its request to the last one is a hedge too.
        kinds = ["request", "hedge" if quorum is READ else "request"]
        for kind, name in zip(kinds, paused, strict=True):
            assert_in_order(rows, (kind, first, name), ("hedge", first, stand_in), ("met",))
            assert ("missing", name, first) in rows
        assert_in_order(rows, ("reply", stand_in, first), ("reply", first, "client"))

    in_world(1, OPTIONS, scenario)


def test_diagram_shows_the_path_of_a_relayed_strict_write():
    async def scenario(world):
        (first, *slow), _ = await start(world)
        for name in slow:
            world.network.link(first, name).base_s = 1.2
        rows = await diagram_rows(world, first, replace(WRITE, sloppy=False))
        _, primary, relay, _ = next(row for row in rows if row[0] == "reply" and len(row) == 4)
        assert primary in slow
        assert_in_order(
            rows,
            ("request", first, primary),
            ("hedge", first, relay, primary),
            ("reply", primary, relay, first),
            ("met",),
        )
        assert ("reply", primary, first) not in rows

    in_world(1, OPTIONS, scenario)


def test_diagram_shows_lost_quorum_when_primaries_are_paused():
    async def scenario(world):
        (first, *paused), _ = await start(world)
        for name in paused:
            world.pause(name)
        rows = await diagram_rows(world, first, replace(WRITE, sloppy=False), timeout_s=1)
        assert {len(row) for row in rows if row[0] == "hedge"} == {3}
        assert [row for row in rows if row[0] == "reply"] == [("reply", first, first)]
        assert_in_order(rows, ("lost",), ("error", first, "client"))

    in_world(1, OPTIONS, scenario)


def test_diagram_shows_a_forwarded_write_that_is_rejected_before_sending():
    async def scenario(world):
        (first, *crashed), (other, _) = await start(world)
        for name in crashed:
            world.crash(name)
        await asyncio.sleep(3)
        assert await diagram_rows(world, other, replace(WRITE, sloppy=False)) == [
            ("request", "client", other),
            ("request", other, first),
            ("skipped", *crashed),
            ("lost",),
            ("error", first, other),
            ("error", other, "client"),
        ]

    in_world(1, OPTIONS, scenario)


def test_diagram_describes_a_hedged_read_as_a_retry():
    async def scenario(world):
        (first, *paused), _ = await start(world)
        for name in paused:
            world.pause(name)
        steps = await diagram_steps(world, first, READ)
        (skipped,) = (step for step in steps if step.kind == "skipped")
        assert "repeats the read without" in skipped.text

    in_world(1, OPTIONS, scenario)


def test_diagram_does_not_mention_stand_ins_for_hint_of_a_strict_write():
    async def scenario(world):
        (first, _, third), _ = await start(world)
        world.crash(third)
        await asyncio.sleep(3)
        steps = await diagram_steps(world, first, replace(WRITE, sloppy=False))
        hint = next(step for step in steps if step.kind == "hint")
        assert f"keeps a hint for {third}" in hint.text
        assert "stand-in" not in hint.text

    in_world(1, OPTIONS, scenario)


def test_diagram_notes_that_a_trace_is_abridged():
    diagram = build_diagram("get", "n1", Receipt(is_abridged=True), "jam", failed=False)
    assert [step.kind for step in diagram.steps] == ["request", "note", "reply"]


def test_diagram_shows_no_response_without_a_trace():
    diagram = build_diagram("get", "n1", None, "Rejected: cannot connect", failed=True)
    assert [step.kind for step in diagram.steps] == ["request", "note"]
