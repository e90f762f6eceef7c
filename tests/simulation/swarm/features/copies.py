"""Fills one partition with keys for several pages, while nodes lose disks, join and leave.

Some keys are deleted meanwhile, some overwritten, and some get a damaged record on one replica.
In the end each has the value that its client was promised, and no node holds a value that nobody
wrote.
"""

import asyncio
from dataclasses import replace
from itertools import count, islice

from chaos.simulation.world import until
from dynamo.core.ids import Key, encode_key
from dynamo.storage.ranges import DROP_KEYS_MAX
from dynamo.storage.tables import Table
from tests.simulation.support.calm import PAUSE_S, TRIES_MAX
from tests.simulation.support.copies import convergence_problems, copies_by_node
from tests.simulation.support.redis_clients import Error
from tests.simulation.swarm.features.clients import FeatureClients

DATABASE = 9
KEYS = DROP_KEYS_MAX + 40

PIPELINED = 4
"""Too few SETs for a transaction, whose sweeper could later restamp the untouched keys."""


class CopyClients(FeatureClients):
    share = 0.15

    @classmethod
    def adapt(cls, plan, rng):
        rate = rng.choice([0, 2**20, plan.options.settings.refill_bytes_per_s_min])
        settings = replace(plan.options.settings, refill_bytes_per_s_min=rate)
        return replace(plan, options=replace(plan.options, settings=settings))

    async def prepare(self):
        ring = next(self.world.running_nodes()).ring
        partition = self.rng.randrange(ring.partitions)
        keys = (Key(b"redis", b"%d" % DATABASE, b"c%d" % number) for number in count())
        self.keys = [
            *islice((k for k in keys if ring.partition_of(encode_key(k)) == partition), KEYS)
        ]
        self._allowed, self._untouched = {}, []
        for start in range(0, KEYS, PIPELINED):
            some = self.keys[start : start + PIPELINED]
            replies = await self._ask(*(f"SET {key.key.decode()} first" for key in some))
            stored = [
                key for key, one in zip(some, replies, strict=True) if not isinstance(one, Error)
            ]
            self._allowed |= {key: {"first"} for key in stored}
        await until(
            lambda: not convergence_problems(self.world, self.keys), within_s=120, every_s=1
        )
        self._untouched = self.rng.sample([*self._allowed], len(self._allowed))
        self._first = {key: self._states(key) for key in self._untouched}

    async def run(self, until_s):
        await self.repeat(self._change_one, until_s, 0.5)

    async def judge(self):
        for key, allowed in self._allowed.items():
            if key in self._first:
                if self._states(key) != self._first[key]:
                    self.broken("copied", key.key.decode(), f"its replicas are {self._states(key)}")
                continue
            if (value := await self._read_at_last(key)) not in allowed:
                self.broken("copied", key.key.decode(), f"it is {value}, not one of {allowed}")
        self.counts["copied keys judged"] += len(self._allowed)

    judge_collected = judge

    async def _read_at_last(self, key):
        """Its value, or the last error."""
        for _ in range(TRIES_MAX):
            [value] = await self._ask(f"GET {key.key.decode()}")
            if not isinstance(value, Error):
                break
            await asyncio.sleep(PAUSE_S)
        return value

    async def _change_one(self):
        if not self._untouched:
            return
        key, choice = self._untouched.pop(), self.rng.random()
        if choice < 0.3:
            self._damage(key)
            return
        del self._first[key]
        name, value = key.key.decode(), None if choice < 0.7 else "second"
        [reply] = await self._ask(f"SET {name} second" if value else f"DEL {name}")
        if not isinstance(reply, Error):
            self._allowed[key].clear()
        self._allowed[key].add(value)

    def _damage(self, key):
        """Flip a bit in one of at least three replicas, unnoticed."""
        holders = [name for name, (copy, _) in copies_by_node(self.world, key).items() if copy]
        if len(holders) >= 3:
            name = self.rng.choice(holders)
            place = self.world.node(name).stores.objects.storage_key(encode_key(key))
            self.world.corrupt(name, Table.OBJECTS, place, self.rng)
            self.counts["copied keys damaged"] += 1

    def _states(self, key):
        return {copy for copy, _ in copies_by_node(self.world, key).values() if copy}

    async def _ask(self, *commands):
        return (await self.send(None, f"SELECT {DATABASE}", *commands))[1:]
