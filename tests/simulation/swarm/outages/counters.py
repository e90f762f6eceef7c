"""Counters that all sites increment and reset. Each increment is a power of 4, so sums name them.

counted   an acknowledged increment counts once, unless a reset has seen it; on small disks,
          unless it is concurrent with one
reset     one that a reset has seen does not count, nor one that was refused
"""

import asyncio

from tests.simulation.support.redis_clients import digits
from tests.simulation.swarm.outages.application import Application

STYLES = (
    ("INCRBY {key} {by}", "GET {key}", ("DEL {key}", "SET {key} 0")),
    ("HINCRBY {key} sum {by}", "HGET {key} sum", ("DEL {key}", "HDEL {key} sum")),
    ("ZINCRBY {key} {by} sum", "ZSCORE {key} sum", ("DEL {key}", "ZREM {key} sum")),
)
"""How to increment, to read, and to reset."""

INCREMENTS = 20


class Counters(Application):
    """Half of the resets read the counter in the same MULTI, which tells what they have seen."""

    async def run(self):
        self._counters = []
        await self._spawn(5.0, self._story)

    async def _story(self, key):
        plan, rng, increments, resets = self._plan, self._rng, {}, []
        increment, read, kinds = rng.choice(STYLES)
        read, pause_s = read.format(key=key), rng.choice((0.02, 0.5))
        self._counters.append((key, read, increments, resets))

        async def count(n):
            line = increment.format(key=key, by=4**n)
            increments[f"{n}"] = await self._ask("counters", self._site(), line)

        async def reset():
            line = rng.choice(kinds).format(key=key)
            lines = rng.choice(([line], ["MULTI", read, line, "EXEC"]))
            request = await self._ask("counters", self._site(), *lines)
            is_known = request.is_acknowledged and len(lines) > 1
            resets.append((request, digits(request.reply[0] or 0) if is_known else None))

        # Elsewhere a reset may remove concurrent increments.
        are_resets_exact = plan.deletes == "lose" and (plan.has_regions or plan.is_loose)
        async with asyncio.TaskGroup() as group:
            for n in range(INCREMENTS):
                group.create_task(count(n))
                await self._pause(pause_s)
                if are_resets_exact and rng.random() < 0.1:
                    group.create_task(reset())
                if self._is_over():
                    break

    async def judge(self):
        history = self._history
        for key, line, increments, resets in self._counters:
            history.counts["resets"] += len(resets)
            for read in await history.last_reads(line):
                shown, resets_text = (
                    digits(read.reply or 0),
                    "; ".join(str(one) for one, _ in resets),
                )
                if unknown := shown - increments.keys():
                    history.broken("counted", f"{read}, with {sorted(unknown)}", key)
                for item, increment in increments.items():
                    is_gone, may_be_gone = self._fate(item, increment, resets)
                    if item in shown and is_gone:
                        history.broken(
                            "reset", f"{read}, with {increment}, after {resets_text}", key
                        )
                    if item not in shown and not may_be_gone:
                        history.broken(
                            "counted", f"{read}, without {increment}, by {resets_text}", key
                        )

    def _fate(self, item, increment, resets):
        """Whether an increment is surely gone, and whether it may be."""
        history, is_gone = self._history, not increment.may_count
        may_be_gone = not increment.is_acknowledged
        for reset, seen in resets:
            if seen is not None:
                is_gone |= item in seen
            elif reset.may_count:
                is_gone |= reset.is_acknowledged and history.must_know(reset, increment)
                may_be_gone |= history.may_know(reset, increment)
        return is_gone, is_gone or may_be_gone
