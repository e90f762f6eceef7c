"""The operators' actions that change what a read of the watched buckets returns."""

import asyncio
from contextlib import suppress

from chaos.simulation.process import ProcessDied
from dynamo.core.ids import Bucket
from dynamo.errors import DynamoError
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.rules.contents import KeySelection, RestorePageRequest
from tests.simulation.support.restoring import take_dump
from tests.simulation.swarm.parts import operations
from tests.simulation.swarm.watches.keys import CHANGING

BURST_WRITES = 60
SHORT_OF_SPACE_S = 2.0


class WatchOperation(operations.Operation):
    """It begins soon after the fault, which can make it fail."""

    @property
    def buckets(self):
        return self.site.part("watched-keys").buckets

    async def run(self):
        await asyncio.sleep(self.site.round.onset_s - self.site.now_s())
        await asyncio.sleep(self.rng.uniform(0.2, 1.8))
        self.node = self.rng.choice(self.site.entry_nodes)
        with suppress(DynamoError, ProcessDied):
            await self.act()
        return True

    async def set_properties(self, bucket, **properties):
        await self.site.set_properties(Bucket(bucket.kind.encode(), b"b"), properties, self.node)


class Join(WatchOperation, operations.Join):
    pass


class Leave(WatchOperation, operations.Leave):
    pass


class ChangeReplicaCount(WatchOperation):
    name = "change-n_val"

    async def act(self):
        n_val = self.rng.choice((2, min(4, len(self.world.names) - 1)))
        for bucket in self.buckets:
            await self.set_properties(bucket, n_val=n_val)


class ChangePolicy(WatchOperation):
    name = "change-policy"

    async def act(self):
        await asyncio.sleep(1)  # after most writes, whose reports would cause reads anyway
        for bucket in self.buckets:
            if bucket.kind in ("plain", "siblings"):
                await self.set_properties(bucket, allow_mult=bucket.kind == "plain")


class Flush(WatchOperation):
    name = "flush"

    async def act(self):
        for bucket in self.buckets:
            bucket.keeps_permanent_keys = False
            await self.ask("POST", f"{bucket.path}/flush", node=self.node)


class Restore(Flush):
    """Restores the initial values, in half of the seeds after a flush."""

    name = "restore"

    async def take_dumps(self):
        self._dumps = {}
        for bucket in self.buckets:
            selection = KeySelection(bucket.kind.encode(), b"b")
            self._dumps[bucket] = await take_dump(self.world, self.world.names[0], selection)

    async def act(self):
        if self.rng.random() < 0.5:
            await super().act()
        for bucket, (header, pages) in self._dumps.items():
            bucket.was_restored = True
            for page in pages:
                given = RestorePageRequest(header.origin, page.keys, page.states, True, page.pieces)
                await self.world.ask(
                    self.node,
                    lambda api, given=given: api.installed[DumpService].restore_page(given),
                )


class Evict(WatchOperation):
    name = "evict"
    excused = frozenset({"failed to store a write"})

    async def act(self):
        disk = self.world.machines[self.node].disk
        usual_bytes = disk.bytes_max
        disk.bytes_max = disk.held_bytes
        await asyncio.sleep(SHORT_OF_SPACE_S)
        disk.bytes_max = usual_bytes


class Burst(WatchOperation):
    name = "burst"

    async def act(self):
        bucket = next((bucket for bucket in self.buckets if bucket.kind != "consistent"), None)
        for _ in range(BURST_WRITES if bucket else 0):
            if not await bucket.write(self.node, CHANGING[0]):
                return


OPERATIONS = (Join, Leave, ChangeReplicaCount, ChangePolicy, Flush, Restore, Evict, Burst)
