"""Clients of collections with some dozen members, which most seeds keep in deep tries.

Each member is added once, and perhaps removed once. A read shows every member that was added and
not removed, none that was removed or refused, and those of one command all or not at all.
"""

import asyncio
from dataclasses import dataclass

from dynamo.core.ids import Key
from dynamo.storage.engine import Table
from tests.simulation.features.clients import FeatureClients
from tests.simulation.support.chunks import ALL
from tests.simulation.support.history import Outcome
from tests.simulation.support.redis_clients import Error

COMMANDS = {  # to add, the words of a member, to remove, to read
    "set": ("SADD", "{}", "SREM", "SMEMBERS set"),
    "hash": ("HSET", "{} v", "HDEL", "HKEYS hash"),
    "board": ("ZADD", "1 {}", "ZREM", "ZRANGE board 0 -1"),
}


@dataclass
class MemberGroup:
    """The members of one command. `is_there` is None while that is in doubt."""

    names: list[str]
    is_there: bool | None = None


class CollectionClients(FeatureClients):
    excused = frozenset({"a chunk is damaged", "a damaged copy is given up"})

    def __init__(self, world, plan):
        super().__init__(world, plan)
        self._groups = {name: [] for name in COMMANDS}
        self.keys = [Key(b"redis", b"5", name.encode()) for name in COMMANDS]

    async def run(self, until_s):
        steps = (self._add, 0.4), (self._remove, 0.6), (self._read, 0.6), (self._rot, 6)
        await asyncio.gather(*(self.repeat(step, until_s, pause_s) for step, pause_s in steps))

    async def judge(self):
        for name in COMMANDS:
            await self._read(name)
        for node in self.world.running():
            self.counts["chunks at the end"] += node.replica.chunks.engine.count(Table.CHUNKS)

    async def _change(self, group, command, *, adds):
        group.is_there = None
        _, reply = await self.send("change of a collection", "SELECT 5", command)
        if not isinstance(reply, Error):
            group.is_there = adds
        elif reply.outcome is Outcome.FAILED:
            group.is_there = not adds

    async def _add(self):
        groups = self._groups[name := self.rng.choice([*COMMANDS])]
        group = MemberGroup([f"m{len(groups)}-{at}" for at in range(self.rng.choice((1, 2, 12)))])
        groups.append(group)
        verb, words, _, _ = COMMANDS[name]
        command = " ".join([verb, name, *map(words.format, group.names)])
        await self._change(group, command, adds=True)

    async def _remove(self):
        name = self.rng.choice([*COMMANDS])
        if present := [group for group in self._groups[name] if group.is_there]:
            group = self.rng.choice(present)
            await self._change(group, " ".join([COMMANDS[name][2], name, *group.names]), adds=False)

    async def _read(self, name=None):
        name = name or self.rng.choice([*COMMANDS])
        before = [(group, group.is_there) for group in self._groups[name]]
        _, reply = await self.send("read of a collection", "SELECT 5", COMMANDS[name][3])
        for group, was_there in () if isinstance(reply, Error) else before:
            shown = {one in reply for one in group.names}
            is_sure = was_there is not None and was_there == group.is_there
            if len(shown) > 1 or (is_sure and shown != {was_there}):
                self.broken("members", name, f"{group} in {reply}")

    async def _rot(self):
        """Damage a chunk that two other nodes have. Its node checks it as if it were scrubbing."""
        if (machine := self.world.machines.get(self.plan.troubles.loser)) and machine.serving:
            rows = [row for row, _ in machine.disk.scan(Table.CHUNKS, *ALL)]
            row = self.rng.choice(rows or [b""])
            engines = [node.replica.chunks.engine for node in self.world.running()]
            if sum(bool(engine.get(Table.CHUNKS, row)) for engine in engines) > 2:
                self.world.corrupt(machine.name, Table.CHUNKS, row, self.rng)
                machine.node.replica.chunks.sweep_later(b"")
                self.counts["chunks rotted"] += 1
