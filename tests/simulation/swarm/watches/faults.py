"""The faults of a round, and the operators' actions that change what a read returns."""

import asyncio
import json
from contextlib import suppress
from itertools import product

from chaos.simulation.links import Cut
from chaos.simulation.process import ProcessDied
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import DynamoError
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.rules.contents import KeySelection, RestorePageRequest
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.restoring import take_dump
from tests.simulation.swarm.watches.keys import CHANGING, JSON

BURST_WRITES = 60
SHORT_OF_SPACE_S = 2.0


class Fault:
    """One fault.

    Attributes:
        stopped: the nodes that do not serve while it lasts.
    """

    def __init__(self, world, globe, kind, rng):
        self.stopped = []
        self._world = world
        self._globe = globe
        self._kind = kind
        self._rng = rng
        self._cut_pairs = set()

    def hidden_from(self, node):
        """The nodes that this one cannot exchange messages with."""
        return {*self.stopped, *(other for one, other in self._cut_pairs if one == node)}

    async def begin(self):
        world = self._world
        kind = self._kind
        names = self._rng.sample(world.names, len(world.names))
        if kind in ("split", "isolate", "one_way"):
            count = 1 if kind == "isolate" else len(names) // 2
            self._cut(names[:count], names[count:], is_one_way=kind == "one_way")
        elif kind == "region_cut":
            self._globe.cut("eu", "us")
        elif kind != "none":
            self.stopped = names[: 1 if kind == "wipe" else self._rng.randint(1, len(names) - 2)]
        for name in self.stopped:
            if kind == "pause":
                world.pause(name)
            elif kind == "stop":
                await world.stop(name)
            else:
                world.crash(name)
            if kind == "wipe":
                world.wipe(name)
                world.machines[name].seeds = {seed: seed for seed in names}

    def _cut(self, side, other_side, *, is_one_way):
        mode = self._rng.choice([Cut.DROP, Cut.STALL] if is_one_way else [*Cut])
        self._world.trace.note_readable_event(f"{side} are cut off from {other_side}: {mode.value}")
        for one, other in product(side, other_side):
            self._cut_pairs |= {(one, other), (other, one)}
            self._world.network.cut(one, other, mode)
            if not is_one_way:
                self._world.network.cut(other, one, mode)

    async def end(self):
        world = self._world
        world.trace.note_readable_event("the fault ends")
        world.network.heal_all()
        for name in self.stopped:
            if self._kind == "pause":
                world.resume(name)
            else:
                await world.start(name)


class Operator:
    """Has a method for each event of a plan. A fault can make any of them fail."""

    def __init__(self, world, buckets, ask):
        self._world = world
        self._buckets = buckets
        self._ask = ask
        self._rng = world.rng("operator")
        self._dumps = {}

    async def take_dumps(self):
        for bucket in self._buckets:
            selection = KeySelection(bucket.kind.encode(), b"b")
            self._dumps[bucket] = await take_dump(self._world, self._world.names[0], selection)

    async def run(self, event, nodes):
        await asyncio.sleep(self._rng.uniform(0.2, 1.8))
        node = self._rng.choice(nodes)
        self._world.trace.note_readable_event(f"event: {event} through {node}")
        with suppress(DynamoError, ProcessDied):
            await getattr(self, f"_{event}")(node)

    async def _join(self, _node):
        await self._world.start(self._world.add_machine())

    async def _leave(self, node):
        leaving = self._rng.choice(self._world.names)
        await change_membership(self._world, MembershipChanges(leave=[leaving]), at=node)

    async def _n_val(self, node):
        n_val = self._rng.choice((2, min(4, len(self._world.names) - 1)))
        for bucket in self._buckets:
            await self._change_properties(node, bucket, n_val=n_val)

    async def _policy(self, node):
        await asyncio.sleep(1)  # after most writes, whose reports would cause reads anyway
        for bucket in self._buckets:
            if bucket.kind in ("plain", "siblings"):
                await self._change_properties(node, bucket, allow_mult=bucket.kind == "plain")

    async def _change_properties(self, node, bucket, **properties):
        body = json.dumps({"props": properties}).encode()
        await self._ask(node, "PUT", f"{bucket.path}/props", JSON, body)

    async def _flush(self, node):
        for bucket in self._buckets:
            bucket.keeps_permanent_keys = False
            await self._ask(node, "POST", f"{bucket.path}/flush")

    async def _restore(self, node):
        if self._rng.random() < 0.5:
            await self._flush(node)
        for bucket, (header, pages) in self._dumps.items():
            bucket.was_restored = True
            for page in pages:
                given = RestorePageRequest(header.origin, page.keys, page.states, True, page.pieces)
                await self._world.ask(
                    node, lambda api, given=given: api.installed[DumpService].restore_page(given)
                )

    async def _evict(self, node):
        disk = self._world.machines[node].disk
        usual_bytes = disk.bytes_max
        disk.bytes_max = disk.held_bytes
        await asyncio.sleep(SHORT_OF_SPACE_S)
        disk.bytes_max = usual_bytes

    async def _burst(self, node):
        bucket = next((one for one in self._buckets if one.kind != "consistent"), None)
        for _ in range(BURST_WRITES if bucket else 0):
            if not await bucket.write(node, CHANGING[0]):
                return
