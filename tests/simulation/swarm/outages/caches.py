"""A cache that writes more than the small disks hold, again and again.

Its keys expire within seconds, unless the database has an eviction policy. The guarantee table
requires writes to succeed: always with eviction, and otherwise whenever the recent writes fit.

evicted     a key is missing only if its database evicts, and space has been short
recovers    after the outages, space is freed without an operator
uncovered   a read never shows an older value than the last that was acknowledged
"""

import asyncio
import math

from chaos.checkers.recordings.values import make_incompressible_text
from tests.simulation.support.full_disks import BAD_DISK_ERRORS
from tests.simulation.swarm.checkers.knowledge import ERROR_S
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.workloads.application import Application

DISK_BYTES = 2 * 2**20
VALUE_BYTES = 40_000
TTL_S = 1.0

BURST = 1.5
"""Disks that one burst could fill."""

FREED_S = 5.0
"""How long an expired key may keep its space on a node that is short of it."""

RECOVERED_S_MAX = 60.0

FITS = 1 / 4
"""The share of a disk that surely fits, with a hint for each write and what the others store."""


class ExpiringCache(Application):
    """One client, whose keys each belong to one location. Now and then it writes a burst."""

    name = "expiring-cache"
    excused = BAD_DISK_ERRORS
    is_loose = False
    deletes = "lose"
    eviction = OneOf("noeviction", "noeviction", "noeviction", "volatile-ttl", "allkeys-random")

    def __init__(self, site):
        super().__init__(site)
        self._ttl_s = TTL_S if self.eviction == "noeviction" else 600.0
        # Expired values may fill the disks, since a region that is away may have extended them.
        self._may_fill_up = self.has_regions and site.plan.has_faults
        if self._may_fill_up and self.eviction == "noeviction" and self.rng.random() < 0.5:
            self.eviction = "volatile-ttl"
        self._evicts = self.eviction != "noeviction"
        self.properties = {"eviction": self.eviction}
        self._writes = {}
        self._stored = []

    async def set_up(self):
        for world in self.site.worlds:
            for machine in world.machines.values():
                machine.disk.bytes_max = DISK_BYTES

    async def run(self):
        now_s = self.site.now_s
        burst_s = now_s() + self.rng.uniform(2, 8)
        while not self.is_over:
            if self._may_fill_up and not self._evicts and self.site.faults_between(0, now_s() + 2):
                self.site.full_until_s = math.inf
            if now_s() > burst_s:
                async with asyncio.TaskGroup() as group:
                    for _ in range(round(BURST * DISK_BYTES / VALUE_BYTES)):
                        group.create_task(self._write(f"k{len(self._writes)}"))
                        await self.pause(0.03)
                burst_s = now_s() + self.rng.uniform(18, 30)  # writes are promised in between
            await self._write(f"k{self.rng.randrange(len(self._writes) + 1)}")
            await self._read(self.rng.choice([*self._writes]))
            await self.pause(1.0)

    async def check(self):
        until_s = self.site.now_s() + RECOVERED_S_MAX
        words = ("SET", "last", make_incompressible_text(VALUE_BYTES))
        self.site.full_until_s = math.inf
        for location in self.locations:
            while not (write := await self.ask(location, words)).is_acknowledged:
                if self.site.now_s() > until_s:
                    self.report("recovers", "*", str(write))
                    return
                await asyncio.sleep(2)

    async def _write(self, key):
        text = f"v{len(self._stored)}"
        writes = self._writes.setdefault(key, [])
        kept_s = self._ttl_s + max(self.site.skews_s) - min(self.site.skews_s) + FREED_S
        self._stored.append(self.site.now_s() + kept_s)
        fits = int(FITS * DISK_BYTES / VALUE_BYTES)
        if len(self._stored) > fits and self._stored[-fits - 1] > self.site.now_s():
            self.site.full_until_s = max(self.site.full_until_s, self._stored[-fits - 1])
        filler = make_incompressible_text(VALUE_BYTES - 16) if len(self._stored) % 8 else ""
        words = ("SET", key, (text.ljust(16, ".") + filler).ljust(VALUE_BYTES, "."))
        if self.eviction != "allkeys-random":
            words += ("PX", f"{round(1000 * self._ttl_s)}")
        writes.append((text, await self._ask_cache(key, words)))

    async def _read(self, key):
        writes = self._writes[key]
        read = await self._ask_cache(key, f"GETRANGE {key} 0 15")
        last = next((write for _, write in writes[::-1] if write.is_acknowledged), None)
        if not read.is_acknowledged or last is None:
            return
        # A write with an unknown outcome may take effect at any later time.
        possible = [one for one in writes if one[1] is last or not one[1].is_acknowledged]
        expires_s = min(write.began_s for _, write in possible) + self._ttl_s - ERROR_S
        if read.reply:
            if not any(read.reply.rstrip(".") == text for text, _ in possible):
                self.report("uncovered", key, f"{read}, after {last}")
        elif self._evicts and self.site.full_until_s > read.ended_s:
            self.count("evicted keys read")
        elif read.ended_s < expires_s:
            self.report("evicted", key, f"{read}, after {last}")

    async def _ask_cache(self, key, command):
        location = self.locations[int(key[1:]) % len(self.locations)]
        return await self.ask(location, command, needs_space=not self._evicts)
