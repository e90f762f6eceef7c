"""Rules of the default policy that need exact timing or placement, each with its planted bug."""

import asyncio

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key
from dynamo.node.requests.writes.overwriter import Overwriter
from tests.planted import causal_bugs as bugs
from tests.planted.replacing import replaced
from tests.simulation.support.calm import wait_for_recovery
from tests.simulation.support.copies import primaries
from tests.simulation.support.one_object import split
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.causal.clients import record_reply
from tests.simulation.swarm.causal.history import Read
from tests.simulation.swarm.conditions.http_ports import HttpPorts, path_of

pytestmark = pytest.mark.simulation

OPTIONS = WorldOptions(nodes=5, partitions=8, weather=LatencyProfile(spike_share=0))
KEY = Key(b"default", b"b", b"k")
FAST_CLOCK_MS = 60_000
NOTICED_S = 4.0


class OneKey:
    """The key's nodes, and requests without a context."""

    def __init__(self, world):
        self.world = world
        self.primaries = primaries(world.node("n1"), KEY)
        self.stand_ins = sorted({*world.names} - {*self.primaries})
        self._ports = HttpPorts(world)

    async def put(self, node, value, query=""):
        path = f"{path_of(KEY)}?{query}"
        headers = {"Content-Type": "text/plain"}
        reply = await self._ports.ask(node, "PUT", path, headers, b"<%d>" % value)
        assert reply.status == 204, reply

    def delete(self, node):
        return self._ports.ask(node, "DELETE", path_of(KEY))

    async def final_values(self):
        self.world.network.heal_all()
        await asyncio.sleep(NOTICED_S)  # a connection that was cut may still be reset
        await wait_for_recovery(self.world)
        reply = await self._ports.ask("n1", "GET", f"{path_of(KEY)}/versions?r=all&pr=all")
        read = Read(step="final read", began_s=self.world.loop.time())
        assert record_reply(read, reply, is_json=True), reply
        return read.values


async def overwrite_replaces_one_that_was_written_with_w_1(key):
    first, second, third = key.primaries
    key.world.set_clock(first, FAST_CLOCK_MS)
    for other in (second, third):
        key.world.network.link(first, other).base_s = 0.2
    with bugs.overwrite_uses_its_own_clock():  # as it does until its peers have outvoted it
        await key.put(first, 1, "w=1&dw=1")
    await key.put(second, 2)
    return await key.final_values() == {2}


async def overwrite_cut_off_after_its_read_loses_to_a_later_one(key):
    first, second, _ = key.primaries
    key.world.set_clock(first, FAST_CLOCK_MS)
    await asyncio.sleep(NOTICED_S)

    def cut_after_read(settle):
        def cut_and_settle(*arguments):
            split(key.world, [first, key.stand_ins[0]], Cut.DROP)
            settle(*arguments)

        return cut_and_settle

    with replaced(Overwriter, "settle", cut_after_read):
        await key.put(first, 1)
    await key.put(second, 2)
    return await key.final_values() == {2}


async def delete_without_majority_spares_write_on_other_side(key):
    first, second, _ = key.primaries
    key.world.set_clock(first, FAST_CLOCK_MS)
    await key.put(second, 1, "w=all")
    split(key.world, [first, key.stand_ins[0]], Cut.REFUSE)
    await asyncio.sleep(NOTICED_S)
    await key.put(second, 2)
    assert (await key.delete(first)).status == 204
    return await key.final_values() == {2}


async def delete_without_primary_fails_definitely(key):
    await key.put(key.primaries[0], 1, "w=all")
    split(key.world, key.stand_ins, Cut.REFUSE)
    await asyncio.sleep(NOTICED_S)
    reply = await key.delete(key.stand_ins[0])
    assert await key.final_values() == {1}
    return reply.status == 503 and reply.headers["x-dynamo-definite"] == "true"


BUGS = {
    overwrite_replaces_one_that_was_written_with_w_1: bugs.overwrite_does_not_wait_for_majority,
    delete_without_majority_spares_write_on_other_side: (
        bugs.delete_without_majority_competes_by_time
    ),
    overwrite_cut_off_after_its_read_loses_to_a_later_one: bugs.overwrite_uses_its_own_clock,
    delete_without_primary_fails_definitely: bugs.delete_without_primary_is_acknowledged,
}


def holds(rule):
    async def scenario(world):
        await world.start_all()
        return await rule(OneKey(world))

    return in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("rule", BUGS)
def test_rule_holds(rule):
    assert holds(rule)


@pytest.mark.parametrize("rule", BUGS)
def test_planted_bug_is_detected(rule):
    with BUGS[rule]():
        assert not holds(rule)
