"""Successful requests are freed by reference counting.

Garbage that needs the cycle collector accumulates for thousands of requests, and the node then
pauses to free it all at once.
"""

import gc

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from tests.simulation.support.asking import get, put
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

OPTIONS = WorldOptions(nodes=5, partitions=8, weather=LatencyProfile(spike_share=0))


@pytest.mark.parametrize("size_bytes", [10, 100_000], ids=["batched", "in a task"])
def test_local_and_forwarded_requests_leave_no_reference_cycles(size_bytes):
    async def scenario(world):
        await world.start_all()
        gc.collect()
        flags = gc.get_debug()
        gc.set_debug(gc.DEBUG_SAVEALL)
        try:
            for name in world.names:
                key = Key(b"default", b"b", b"k")
                await put(world, name, key, name.ljust(size_bytes), WriteQuorum(n=3, w=2))
                await get(world, name, key, ReadQuorum(n=3, r=2))
            gc.collect()
            return {type(one) for one in gc.garbage}
        finally:
            gc.set_debug(flags)
            gc.garbage.clear()

    garbage = in_world(1, OPTIONS, scenario)
    assert not {kind for kind in garbage if kind.__module__.startswith("dynamo.")}
