"""A database that all locations write and flush.

flushed    nothing shows a write that was answered before an answered flush began
kept       an answered write shows, unless a flush may have followed it
swept      in the end no disk has a key of a past generation

A flush is refused while a region is missing.
"""

import asyncio
import math
from dataclasses import dataclass

from tests.simulation.support.checks import Outcome
from tests.simulation.support.copies import unswept
from tests.simulation.swarm.engine.guarantees import Needs
from tests.simulation.swarm.workloads.application import Application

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

    name = "flushes"
    is_loose = False
    deletes = "lose"

    async def set_up(self):
        self._flushes = FlushHistory()
        self._writes = []

    async def run(self):
        steps = (self.rng.choice((2.0, 10.0)), self._flush), (1.0, self._write), (1.0, self._read)
        await asyncio.gather(*(self.repeat(*step) for step in 2 * steps))

    async def _flush(self):
        site = self.site
        node = self.rng.choice(site.entry_nodes_of(site.region(self.any_location())))
        self._flushes.flushes.append(flush := Attempt(site.now_s()))
        needs = Needs.ALL_REGIONS if self.has_regions else Needs.ALL_BUT_ONE
        request = self.http("POST", "flush", keys=["s"], node=node, needs=needs)
        response = await site.record_flush(self.bucket, request)
        flush.ended_s = site.now_s()
        if response.outcome is Outcome.ACKNOWLEDGED:
            flush.answered_s = flush.ended_s
            self.count("answered")
        elif response.outcome is Outcome.FAILED:
            self._flushes.flushes.remove(flush)

    async def _write(self):
        line = f"SADD s {len(self._writes)}"
        self._writes.append(write := Attempt(self.site.now_s()))
        request = await self.ask(self.any_location(), line)
        if request.is_acknowledged:
            write.answered_s = request.ended_s

    async def _read(self):
        read = await self.ask(self.any_location(), "SMEMBERS s")
        if read.is_acknowledged:
            self._check_flushed(read)

    def _check_flushed(self, read):
        for member in read.reply:
            if self._flushes.is_flushed(self._writes[int(member)], read.began_s):
                self.report("flushed", "s", f"{read}, with {member}")

    async def check(self):
        await asyncio.sleep(SWEPT_S)
        for read in await self.read_everywhere("SMEMBERS s"):
            self._check_flushed(read)
            for member, write in enumerate(self._writes):
                stays = write.answered_s < read.began_s and not self._flushes.may_be_flushed(write)
                if stays and str(member) not in read.reply:
                    self.report("kept", "s", f"{read}, without {member}")
        if nodes := [node for world in self.site.worlds for node in unswept(world)]:
            self.report("swept", "*", f"{nodes} have flushed keys")
