"""Rate limiters and locks at all sites.

windows   a fixed window shows no more than the hits of the windows that are open by its own clock
early     nor does it end before its time
winners   a claim has one winner, or with `--claims each` one in each region
"""

import asyncio
from collections import defaultdict

from tests.simulation.swarm.cluster.script_clients import evaluate
from tests.simulation.swarm.outages.application import Application
from tests.simulation.swarm.outages.history import ERROR_S

COUNT = (
    "local n = redis.call('incr', KEYS[1])"
    " if n == 1 then redis.call('pexpire', KEYS[1], ARGV[1]) end return n"
)
TAKE_TOKEN = (
    "local n = tonumber(redis.call('get', KEYS[1]) or 0)"
    " redis.call('set', KEYS[1], n + 1, 'PX', 5000) return n"
)
LOOK = "return redis.call('get', KEYS[1])"
STAMP = "return redis.call('set', KEYS[1], ARGV[1])"

EXPIRE_S_MAX = 0.5
"""From a first hit to the EXPIRE that follows it, and to its arrival everywhere, without faults."""


class Limiter(Application):
    """Counts hits in fixed windows, in one of the ways that libraries have."""

    async def run(self):
        styles = [self._script, self._multi]
        # An EXPIRE that is held up leaves a window without an end.
        if not (self._plan.outages or self._plan.disk_bytes or self._plan.link_bytes_per_s):
            styles.append(self._two_commands)
        self._style, self._hits = self._rng.choice(styles), []
        self._ttl_ms = round(1000 * self._plan.ttl_s)
        await asyncio.gather(*(self._repeat(0.3, self._hit, site) for site in self._history.sites))

    async def _hit(self, site):
        self._hits.append(await self._style(site))

    async def _script(self, site):
        line = evaluate(COUNT, "limit", self._ttl_ms)
        hit = await self._ask("counting scripts", site, line, needs_majority=True)
        return hit, hit.reply

    async def _multi(self, site):
        lines = "MULTI", "INCR limit", f"PEXPIRE limit {self._ttl_ms} NX", "EXEC"
        hit = await self._ask("limiters", site, *lines)
        return hit, hit.reply[0]

    async def _two_commands(self, site):
        hit = await self._ask("limiters", site, "INCR limit")
        if hit.reply == 1:
            await self._ask("limiters", site, f"PEXPIRE limit {self._ttl_ms}")
        return hit, hit.reply

    async def judge(self):
        history, ttl_s, is_atomic = (
            self._history,
            self._plan.ttl_s,
            self._style != self._two_commands,
        )
        # The window of a hit was opened before that ended, at worst by the fastest clock.
        lasts_s = ttl_s + max(self._plan.skews_ms.values()) / 1000 + ERROR_S
        lasts_s += 0 if is_atomic else EXPIRE_S_MAX
        counted = [(hit, count) for hit, count in self._hits if hit.is_acknowledged]
        openers = [hit for hit, count in counted if count == 1]
        history.counts["windows"] += len(openers)
        for hit, count in counted:
            count_max = sum(
                history.may_know(hit, other) and other.ended_s + lasts_s > hit.began_s + hit.skew_s
                for other, _ in self._hits
            )
            if count > count_max:
                history.broken("windows", f"{hit}, but open windows have at most {count_max} hits")
        for first in openers if is_atomic else ():
            for hit in openers:
                if history.must_know(hit, first) and hit.ended_s < first.began_s + ttl_s - ERROR_S:
                    history.broken("early", f"{hit}, within the window of {first}")


class Claims(Application):
    """All sites rush at the same keys with scripts and SET NX, each with one client at a time."""

    async def run(self):
        self._winners, self._rushes = defaultdict(list), 0
        await self._repeat(4.0, self._rush)

    async def _rush(self):
        self._rushes += 1
        await asyncio.gather(*map(self._client, self._history.sites))

    async def _client(self, site):
        plan = self._plan
        may_claim = not plan.has_regions or plan.claims in ("each", site)
        for _ in range(10):
            await self._pause(0.01)
            lock = f"lock{self._rushes}.{self._rng.randrange(3)}"
            lines = [evaluate(LOOK, "bucket"), evaluate(STAMP, "stamp", site)]
            claims = [evaluate(TAKE_TOKEN, "bucket"), f"SET {lock} {site} NX PX 600000"]
            line = self._rng.choice(lines + 3 * claims * may_claim)
            kind = "claims" if line in claims else "scripts without a claim"
            request = await self._ask(kind, site, line, needs_majority=True)
            if line == claims[1] and request.reply == "OK":
                self._winners[lock, site if plan.has_regions else ""].append(request)

    async def judge(self):
        for winners in self._winners.values():
            if len(winners) > 1:
                self._history.broken("winners", ", and ".join(map(str, winners)))
