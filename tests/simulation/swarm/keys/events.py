"""What happens to a shared key beside its commands. Each event enters the key's history.

counted   DBSIZE is between the keys that must exist and those that may
swept     in the end no disk has a key of a past generation
"""

import asyncio
from contextlib import suppress

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import World, WorldOptions, with_slow_heartbeats
from dynamo.errors import DynamoError
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.rules.contents import KeySelection, RestorePageRequest
from dynamo.storage.tables import Table
from tests.simulation.support.chunks import ALL
from tests.simulation.support.copies import unswept
from tests.simulation.support.redis_clients import Error, answer_of, redis, send
from tests.simulation.support.restoring import restore_dump, take_dump
from tests.simulation.swarm.ordering.operations import POPS, Dumped

NO_SUCH_KEY = "ERR no such key"


class KeyEvents:
    """Lets them happen to the keys of some `KeyClients`."""

    def __init__(self, clients):
        self._clients, self._world, self._rng = clients, clients.world, clients.rng
        self._other, self._restored, self._sizes = None, set(), []

    async def prepare(self):
        """Start another cluster, which makes foreign dumps and tells what a dump holds."""
        if {"restore", "migrate"} & {*self._clients.plan.keys.events}:
            options = with_slow_heartbeats(WorldOptions(partitions=8))
            self._other = World(self._world.loop, self._rng.getrandbits(32), options)
            await self._other.start_all()

    def close(self):
        for name in self._other.names if self._other else ():
            self._other.crash(name)

    def suits(self, event, key):
        """A key is restored once, and only without TTLs: the model does not know a dump's."""
        may_restore = not (key.has_ttls or key in self._restored)
        return {
            "restore": may_restore,
            "migrate": may_restore and key.has_members,
            "pipeline": key.kinds[0] in POPS,
        }.get(event, True)

    async def flush(self, key):
        one = key.begin(self._clients.any_node(), "flush")
        key.flushes.append(key.history.pop())
        key.end(one, await self._clients.last_reply(key, one.node, *one.lines(key.name)))

    async def rename(self, key):
        """Take all that a key holds, as a worker takes a batch: rename it, and read the new key."""
        clients, new = self._clients, self._clients.spare_name(key)
        one = key.begin(clients.any_node(), "rename")
        reply = await clients.last_reply(key, one.node, f"RENAME {key.name} {new}")
        if reply == NO_SUCH_KEY:
            key.withdraw(one)
            key.observe("exists", one.began_s, 0)
            return
        key.end(one, reply)
        if one.is_acknowledged:
            taken = await clients.last_reply(key, None, *key.whole_read(new))
            may_be_gone = key.has_ttls or clients.plan.keys.may_drop_keys
            if not isinstance(taken, Error) and (taken or not may_be_gone):
                one.kind, one.reply = "take", key.value_in(taken) or ()

    async def replace(self, key):
        """Build a value under another name, and rename it to the key."""
        clients, old = self._clients, self._clients.spare_name(key)
        lines, value = key.new_value(old)
        if isinstance(await clients.last_reply(key, None, *lines), Error):
            return
        one = key.begin(clients.any_node(), "replace", expected=value)
        reply = await clients.last_reply(key, one.node, f"RENAME {old} {key.name}")
        if reply == NO_SUCH_KEY and clients.plan.keys.may_drop_keys:
            key.withdraw(one)
        else:
            key.end(one, reply)

    async def restore(self, key):
        """Dump a key, and restore it a little later."""
        world, node, dump = self._world, self._clients.any_node(), None
        self._restored.add(key)
        if world.machines[node].is_serving:
            with suppress(DynamoError, ProcessDied):
                dump = await take_dump(world, node, KeySelection(*key.key))
        if dump:
            dumped_s = world.true_time_s()
            await restore_dump(self._other, dump)
            await asyncio.sleep(self._rng.expovariate(1.0))
            is_flushed = any(one.is_acknowledged and one.began_s > dumped_s for one in key.flushes)
            await self._restore(key, dump, is_unrelated=is_flushed and key.has_members)

    async def migrate(self, key):
        """Restore another cluster's collection of the same name."""
        self._restored.add(key)
        await redis(self._other, "n1", f"SELECT {key.database}", *key.new_value(key.name)[0])
        dump = await take_dump(self._other, "n1", KeySelection(*key.key))
        await self._restore(key, dump, is_unrelated=True)

    async def _restore(self, key, dump, *, is_unrelated):
        async def restore(api):
            outcomes = []
            for page in dump[1]:
                given = RestorePageRequest(
                    dump[0].origin, page.keys, page.states, True, page.pieces
                )
                outcomes += await api.installed[DumpService].restore_page(given)
            return " ".join(outcomes)

        _, held = await redis(
            self._other, "n1", f"SELECT {key.database}", *key.whole_read(key.name)
        )
        if held:
            expected = Dumped(key.value_in(held), is_unrelated)
            one = key.begin(self._clients.any_node(), "restore", expected=expected)
            key.end(one, await answer_of(self._world, one.node, restore))

    async def pipeline(self, key):
        """Push a batch of jobs, and take as many with one pipeline of pops."""
        node, count = self._clients.any_node(), self._rng.choice([4, 16, 64])
        push = key.begin(node, key.kinds[0], members=count)
        key.end(push, await self._clients.last_reply(key, node, *push.lines(key.name)))
        pops = [key.begin(node, POPS[push.kind], expected=1) for _ in range(count)]
        lines = pops[0].lines(key.name) * count
        _, *replies = await send(self._world, node, f"SELECT {key.database}", *lines)
        for one, reply in zip(pops, replies, strict=True):
            one.pipeline = push
            key.end(one, reply)

    async def listing(self, key, node=None):
        """KEYS and DBSIZE read each key of the database."""
        clients, began_s = self._clients, self._world.true_time_s()
        lines = f"SELECT {key.database}", "KEYS k*", "DBSIZE"
        _, names, size = await clients.send("listing", *lines, node=node)
        keys = [one for one in clients.judged if one.database == key.database]
        for one in () if isinstance(names, Error) else keys:
            one.observe("exists", began_s, names.count(one.name))
        if not isinstance(size, Error):
            spares = sum(one.bucket == key.key.bucket for one in clients.keys) - len(keys)
            self._sizes.append((size, spares, keys, began_s, self._world.true_time_s()))

    async def rot(self, _key):
        """Damage a chunk that two other nodes have. Its node checks it as if it were scrubbing."""
        world = self._world
        if (
            machine := world.machines.get(self._clients.plan.troubles.loser)
        ) and machine.is_serving:
            row = self._rng.choice(
                [row for row, _ in machine.disk.scan(Table.CHUNKS, *ALL)] or [b""]
            )
            disks = [one.disk for one in world.machines.values() if one.node]
            if sum(bool(disk.get(Table.CHUNKS, row)) for disk in disks) > 2:
                world.corrupt(machine.name, Table.CHUNKS, row, self._rng)
                machine.node.replica.chunks.sweep_later(b"")
                self._clients.counts["chunks rotted"] += 1

    async def judge(self):
        clients, error_s = self._clients, self._clients.plan.commands.error_s
        for node in self._world.names if "listing" in clients.plan.keys.events else ():
            await self.listing(self._rng.choice(clients.judged), node)
        while self._sizes:
            size, spares, keys, *span_s = self._sizes.pop()
            least = sum(not key.may_show("exists", *span_s, 0, error_s) for key in keys)
            most = sum(key.may_show("exists", *span_s, 1, error_s) for key in keys) + spares
            if not least <= size <= most:
                clients.broken("counted", "*", f"DBSIZE is {size} in {span_s}: {least} to {most}")
        if nodes := unswept(self._world):
            clients.broken("swept", "*", f"{nodes} have flushed keys")
