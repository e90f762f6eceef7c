"""A database that all sites write and flush.

flushed    nothing shows a write that was answered before an answered flush began
kept       an answered write shows, unless a flush may have followed it
swept      in the end no disk has a key of a past generation

A flush is refused while a region is missing.
"""

import asyncio
import math
from dataclasses import dataclass

from chaos.simulation.process import ProcessDied
from dynamo.errors import DynamoError
from dynamo.features.redis.api.databases import DATABASES
from tests.simulation.support.copies import unswept
from tests.simulation.swarm.outages.application import Application

DATABASE = 6
SELECT = f"SELECT {DATABASE}"
SWEPT_S = 5.0


@dataclass(slots=True, eq=False)
class Attempt:
    """A request that may have had an effect. `ended_s` is when its client heard anything."""

    began_s: float
    ended_s: float = math.inf
    answered_s: float = math.inf


class FlushHistory:
    """The flushes that clients observed, which determine the writes that a read may return."""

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


class Flushes(Application):
    """Each write adds a member of its own to one set."""

    async def run(self):
        self._flushes, self._writes = FlushHistory(), []
        steps = (self._rng.choice((2.0, 10.0)), self._flush), (1.0, self._write), (1.0, self._read)
        await asyncio.gather(*(self._repeat(*step) for step in 2 * steps))

    async def _flush(self):
        history, world = self._history, self._history.globe.world_of(self._site())
        if not world.machines[node := self._rng.choice(world.names)].is_serving:
            return
        self._flushes.flushes.append(flush := Attempt(history.now_s()))
        failure = None
        try:
            await world.ask(node, lambda api: api.buckets.flush(DATABASES[DATABASE]))
            flush.answered_s = history.now_s()
            history.counts["flushes answered"] += 1
        except (DynamoError, ProcessDied) as error:
            failure = repr(error)
            if getattr(error, "definite", False):
                self._flushes.flushes.remove(flush)
        flush.ended_s = history.now_s()
        world.trace.note_readable_event(f"a flush at {node}, {flush}: {failure}")
        if not self._plan.has_regions or history.is_calm(0, flush.ended_s):
            world.service.note("flushes", node, flush.began_s, failure)

    async def _write(self):
        line = f"SADD s {len(self._writes)}"
        self._writes.append(write := Attempt(self._history.now_s()))
        request = await self._ask("flushed sets", self._site(), SELECT, line, needs_majority=True)
        if request.is_acknowledged:
            write.answered_s = request.ended_s

    async def _read(self):
        site = self._site()
        read = await self._ask("flushed sets", site, SELECT, "SMEMBERS s", needs_majority=True)
        if read.is_acknowledged:
            self._check_flushed(read)

    def _check_flushed(self, read):
        for member in read.reply:
            if self._flushes.is_flushed(self._writes[int(member)], read.began_s):
                self._history.broken("flushed", f"{read}, with {member}")

    async def judge(self):
        history = self._history
        await asyncio.sleep(SWEPT_S)
        for site in history.sites:
            read = await self._ask("last reads", site, SELECT, "SMEMBERS s")
            self._check_flushed(read)
            for member, write in enumerate(self._writes):
                stays = write.answered_s < read.began_s and not self._flushes.may_be_flushed(write)
                if stays and str(member) not in read.reply:
                    history.broken("kept", f"{read}, without {member}")
        if nodes := [node for world in history.globe.worlds.values() for node in unswept(world)]:
            history.broken("swept", f"{nodes} have flushed keys")
