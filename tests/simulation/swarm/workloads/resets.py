"""Counters that all locations increment and reset.

Each increment is a power of 4, so a sum shows which increments it includes.

counted   an acknowledged increment counts once, unless a reset has seen it; on small disks,
          unless it is concurrent with one
reset     one that a reset has seen does not count, nor one that was refused
"""

import asyncio

from tests.simulation.support.redis_clients import digits
from tests.simulation.swarm.workloads.application import Application

STYLES = (
    ("INCRBY {key} {by}", "GET {key}", ("DEL {key}", "SET {key} 0")),
    ("HINCRBY {key} sum {by}", "HGET {key} sum", ("DEL {key}", "HDEL {key} sum")),
    ("ZINCRBY {key} {by} sum", "ZSCORE {key} sum", ("DEL {key}", "ZREM {key} sum")),
)
"""How to increment, to read, and to reset."""

INCREMENTS = 20


class Resets(Application):
    """Half of the resets read the counter in the same MULTI, which tells what they have seen."""

    name = "counter-resets"

    async def set_up(self):
        self._counters = []

    async def run(self):
        await self.spawn(5.0, self._story)

    async def _story(self, key):
        rng = self.rng
        increments = {}
        resets = []
        increment, read, kinds = rng.choice(STYLES)
        read, pause_s = read.format(key=key), rng.choice((0.02, 0.5))
        self._counters.append((key, read, increments, resets))

        async def count(n):
            line = increment.format(key=key, by=4**n)
            increments[f"{n}"] = await self.ask(self.any_location(), line)

        async def reset():
            line = rng.choice(kinds).format(key=key)
            lines = rng.choice(([line], ["MULTI", read, line, "EXEC"]))
            request = await self.ask(self.any_location(), *lines)
            is_known = request.is_acknowledged and len(lines) > 1
            resets.append((request, digits(request.reply[0] or 0) if is_known else None))

        # Elsewhere a reset may remove concurrent increments.
        are_resets_exact = self.deletes == "lose" and (self.has_regions or self.is_loose)
        async with asyncio.TaskGroup() as group:
            for n in range(INCREMENTS):
                group.create_task(count(n))
                await self.pause(pause_s)
                if are_resets_exact and rng.random() < 0.1:
                    group.create_task(reset())
                if self.is_over:
                    break

    async def check(self):
        for key, line, increments, resets in self._counters:
            self.count("resets", len(resets))
            for read in await self.read_everywhere(line):
                shown = digits(read.reply or 0)
                resets_text = "; ".join(str(reset) for reset, _ in resets)
                if unknown := shown - increments.keys():
                    self.report("counted", key, f"{read}, with {sorted(unknown)}")
                for item, increment in increments.items():
                    is_gone, may_be_gone = self._fate(item, increment, resets)
                    if item in shown and is_gone:
                        self.report("reset", key, f"{read}, with {increment}, after {resets_text}")
                    if item not in shown and not may_be_gone:
                        self.report(
                            "counted", key, f"{read}, without {increment}, by {resets_text}"
                        )

    def _fate(self, item, increment, resets):
        """Whether an increment is surely gone, and whether it may be."""
        is_gone = not increment.may_count
        may_be_gone = not increment.is_acknowledged
        for reset, seen in resets:
            if seen is not None:
                is_gone |= item in seen
            elif reset.may_count:
                is_gone |= reset.is_acknowledged and reset.must_know(increment)
                may_be_gone |= self.may_know(reset, increment)
        return is_gone, is_gone or may_be_gone
