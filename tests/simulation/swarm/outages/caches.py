"""A cache in database 1 that writes more than the small disks hold, again and again.

Its keys expire within seconds, unless the database has an eviction policy. `Service` judges that
writes are accepted: with eviction always, and otherwise whenever what was written lately fits.

evicted     a key is missing only if its database evicts, and space has been short
recovers    after the outages, space is freed without an operator
uncovered   a read never shows an older value than the last that was acknowledged
"""

import asyncio

from chaos.checkers.recordings.values import make_incompressible_text
from tests.simulation.swarm.outages.application import Application
from tests.simulation.swarm.outages.history import ERROR_S

VALUE_BYTES = 40_000
TTL_S = 1.0

BURST = 1.5
"""Disks that one burst could fill."""

FREED_S = 5.0
"""How long an expired key may keep its space on a node that is short of it."""

RECOVERED_S_MAX = 60.0

FITS = 1 / 4
"""The share of a disk that surely fits, with a hint for each write and what the others store."""


class Cache(Application):
    """One client, whose keys each belong to one site. Now and then it writes a burst."""

    async def run(self):
        self._writes, self._stored = {}, []
        self._evicts = self._plan.eviction != "noeviction"
        self._ttl_s = self._plan.cache_ttl_s or (600.0 if self._evicts else TTL_S)
        now_s, burst_s = self._history.now_s, self._history.now_s() + self._rng.uniform(2, 8)
        while not self._is_over():
            if now_s() > burst_s:
                async with asyncio.TaskGroup() as group:
                    for _ in range(round(BURST * self._plan.disk_bytes / VALUE_BYTES)):
                        group.create_task(self._write(f"k{len(self._writes)}"))
                        await self._pause(0.03)
                burst_s = now_s() + self._rng.uniform(18, 30)  # writes are promised in between
            await self._write(f"k{self._rng.randrange(len(self._writes) + 1)}")
            await self._read(self._rng.choice([*self._writes]))
            await self._pause(1.0)

    async def judge(self):
        history = self._history
        until_s, words = (
            history.now_s() + RECOVERED_S_MAX,
            ("SET", "last", make_incompressible_text(VALUE_BYTES)),
        )
        for site in history.sites:
            while not (write := await history.ask("", site, "SELECT 1", words)).is_acknowledged:
                if history.now_s() > until_s:
                    history.broken("recovers", str(write))
                    return
                await asyncio.sleep(2)

    async def _write(self, key):
        history, text = self._history, f"v{len(self._stored)}"
        writes = self._writes.setdefault(key, [])
        skews_ms = self._plan.skews_ms.values()
        kept_s = self._ttl_s + (max(skews_ms) - min(skews_ms)) / 1000 + FREED_S
        self._stored.append(history.now_s() + kept_s)
        fits = int(FITS * self._plan.disk_bytes / VALUE_BYTES)
        if len(self._stored) > fits and self._stored[-fits - 1] > history.now_s():
            history.short_until_s = self._stored[-fits - 1]
        filler = make_incompressible_text(VALUE_BYTES - 16) if len(self._stored) % 8 else ""
        words = ("SET", key, (text.ljust(16, ".") + filler).ljust(VALUE_BYTES, "."))
        if self._plan.eviction != "allkeys-random":
            words += ("PX", f"{round(1000 * self._ttl_s)}")
        writes.append((text, await self._ask_cache(key, words)))

    async def _read(self, key):
        history, writes = self._history, self._writes[key]
        read = await self._ask_cache(key, f"GETRANGE {key} 0 15")
        last = next((write for _, write in writes[::-1] if write.is_acknowledged), None)
        if not read.is_acknowledged or last is None:
            return
        # A write with an unknown outcome may take effect at any later time.
        possible = [one for one in writes if one[1] is last or not one[1].is_acknowledged]
        expires_s = min(write.began_s for _, write in possible) + self._ttl_s - ERROR_S
        if read.reply:
            if not any(read.reply.rstrip(".") == text for text, _ in possible):
                history.broken("uncovered", f"{read}, after {last}", key)
        elif self._evicts and history.short_until_s > read.ended_s:
            history.counts["evicted keys read"] += 1
        elif read.ended_s < expires_s:
            history.broken("evicted", f"{read}, after {last}", key)

    async def _ask_cache(self, key, command):
        sites = self._history.sites
        return await self._ask(
            "the cache",
            sites[int(key[1:]) % len(sites)],
            "SELECT 1",
            command,
            needs_majority=True,
            needs_space=not self._evicts,
        )
