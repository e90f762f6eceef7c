"""Clients that flush a database while others write, delete, read, list and count its keys.

    flushed    nothing shows a write that was answered before an answered flush began
    kept       an answered write shows, unless a flush or a delete may have followed it
    counted    DBSIZE is between the keys that must show and those that may
    swept      in the end no disk has a key of a past generation

A flush of unknown outcome may take effect until one that began later is answered. Each write adds a
member of its own to one of a few sets, so keys are used again in every generation.
"""

import asyncio
import math
from dataclasses import dataclass

from dynamo.api.databases import DATABASES
from dynamo.core.ids import Key
from dynamo.storage.engine import Table
from dynamo.storage.records import PARTITION_BYTES
from tests.simulation.features.clients import FeatureClients
from tests.simulation.support.redis_clients import Error

DATABASE = 6
NAMES = ("a", "b", "c", "d", "e" * 600)


@dataclass(slots=True, eq=False)
class Attempt:
    """A request that may have had an effect. `ended_s` is when its client heard anything."""

    began_s: float
    ended_s: float = math.inf
    answered_s: float = math.inf


class FlushHistory:
    """What clients were told, and what a read may show therefore."""

    def __init__(self):
        self.flushes = []

    def is_flushed(self, write, read_began_s):
        """Whether a read must not show a write."""
        return any(
            write.answered_s < one.began_s and one.answered_s < read_began_s for one in self.flushes
        )

    def may_be_flushed(self, write):
        """Whether any flush so far may have taken effect after a write."""
        done = [one for one in self.flushes if one.answered_s < write.began_s]
        settled_s = max((one.began_s for one in done), default=-math.inf)
        return any(one not in done and one.ended_s >= settled_s for one in self.flushes)


def unswept(world):
    """The nodes that have keys of past generations on their disks."""
    return [
        node.view.me
        for node in world.running()
        if not all(
            node.view.generations.is_current(place[PARTITION_BYTES:])
            for place in node.stores.engine.keys(Table.OBJECTS, b"", None, 10**6)
        )
    ]


class FlushClients(FeatureClients):
    """Two flush, two write, two read."""

    excused = frozenset({"a list could not be made"})

    def __init__(self, world, plan):
        super().__init__(world, plan)
        self.keys = [Key(*DATABASES[DATABASE], name.encode()) for name in NAMES]
        self._history = FlushHistory()
        self._writes = {name: {} for name in NAMES}
        self._deletes = {name: [] for name in NAMES}

    async def run(self, until_s):
        steps = (self._flush, self.rng.choice((1.0, 4.0, 10.0))), (self._write, 0.3)
        steps = 2 * (*steps, (self._read, 0.3))
        await asyncio.gather(*(self.repeat(step, until_s, pause_s) for step, pause_s in steps))

    async def _ask(self, kind, line, node=None):
        return (await self.send(kind, f"SELECT {DATABASE}", line, node=node))[1]

    async def _attempt(self, attempts, kind, line):
        attempts.append(attempt := Attempt(self.world.loop.time()))
        reply = await self._ask(kind, line)
        # After a timeout of the client, a frozen node may still begin the request.
        if "TimeoutError" not in str(reply):
            attempt.ended_s = self.world.loop.time()
        if not isinstance(reply, Error):
            attempt.answered_s = attempt.ended_s
            self.counts[f"{kind} answered"] += 1
        elif reply.startswith("TRYAGAIN"):
            attempts.remove(attempt)

    async def _flush(self):
        await self._attempt(self._history.flushes, "flushes", "FLUSHDB")

    async def _write(self):
        name = self.rng.choice(NAMES)
        if name == NAMES[0] and self.rng.random() < 0.3:
            await self._attempt(self._deletes[name], "writes beside flushes", f"DEL {name}")
            return
        member = f"m{len(self._writes[name])}"
        attempts = self._writes[name][member] = []
        await self._attempt(attempts, "writes beside flushes", f"SADD {name} {member}")

    def _members(self, name, began_s):
        """Those that a read from then until now must show, and those that it may."""
        history, writes = self._history, self._writes[name]
        may = {m: w for m in writes for w in writes[m] if not history.is_flushed(w, began_s)}
        must = {
            member
            for member, write in may.items()
            if write.answered_s < began_s
            and not history.may_be_flushed(write)
            and all(one.answered_s < write.began_s for one in self._deletes[name])
        }
        return must, set(may)

    async def _read(self, line=None, node=None):
        lines = ["KEYS *", "DBSIZE", *(f"SMEMBERS {name}" for name in 3 * NAMES)]
        line, began_s = line or self.rng.choice(lines), self.world.loop.time()
        if isinstance(reply := await self._ask("reads beside flushes", line, node), Error):
            return
        members = {name: self._members(name, began_s) for name in NAMES}
        names = ({name for name in NAMES if members[name][side]} for side in (0, 1))
        must, may = members.get(line.split()[-1], names)
        said = f"from {began_s:.6f} s it shows {reply!s:.200}"
        if line == "DBSIZE":
            if not len(must) <= reply <= len(may):
                self.broken("counted", line, f"{said}, not {len(must)} to {len(may)}")
            return
        if surplus := set(reply) - may:
            self.broken("flushed", line[:12], f"{said}, with {sorted(surplus)!s:.200}")
        if lacking := must - set(reply):
            self.broken("kept", line[:12], f"{said}, without {sorted(lacking)!s:.200}")

    async def judge(self):
        for node in self.world.names:
            for line in ("DBSIZE", *(f"SMEMBERS {name}" for name in NAMES)):
                await self._read(line, node)
        if nodes := unswept(self.world):
            self.broken("swept", "*", f"{nodes} have flushed keys")
