"""Checks what a watch costs and shows while a node stays down, or its own node has a slow link."""

import asyncio
from base64 import b85encode
from unittest.mock import patch

from chaos.simulation.links import BandwidthLimit
from dynamo.core import watch_limits as limits
from dynamo.core.ids import Key
from dynamo.features.watches.api.reads import WatchReads
from dynamo.features.watches.api.service import WatchService
from tests.simulation.support.watching import WatchConnection, values_in
from tests.simulation.swarm.engine.part import OneOf, Part
from tests.simulation.swarm.engine.ports import ask_http

BUCKET_TYPE = "hardship"
PATH = f"/types/{BUCKET_TYPE}/buckets/b"

LIVE_KEYS_MAX = 12
DELETED_KEYS = 20
DELETED_BYTES_MAX = 20_000
"""With `has_little_memory`, this holds about 12 deleted keys."""

LARGE_BYTES = 70_000
TTL_S = 3000
SETTLING_S = 12.0
IDLE_S = 35.0
"""Longer than the longest pause between two retries."""


class Hardship(Part):
    """One watch of a prefix, which reconnects when it is told to, beside writers and readers.

    Attributes:
        link_bytes_per_s: the bandwidth between the watching node and its peers; 0 for no limit.
        heavy_readers: the clients that keep reading a large value through that node.
        has_little_memory: a node keeps only a few deleted keys.
        has_suspend: all machines sleep until a watched value has expired.
    """

    name = "hardship"
    has_absent_node = OneOf(True, True, False)
    link_bytes_per_s = OneOf(0, 100_000, 400_000)
    round_trip_s = OneOf(0.0, 0.1, 0.3)
    heavy_readers = OneOf(0, 0, 2)
    has_little_memory = has_suspend = OneOf(False, False, True)

    async def run(self):
        self._node, self._entry, self._absent = self.rng.sample(self.world.names, 3)
        self._service = self.world.machines[self._node].api.installed[WatchService]
        self._shown = {}
        self._written = []
        self._fetched = []
        deleted_bytes_max = DELETED_BYTES_MAX if self.has_little_memory else 2**20
        with (
            patch.multiple(
                limits, RANGE_KEYS_MAX=LIVE_KEYS_MAX, DELETED_BYTES_MAX=deleted_bytes_max
            ),
            patch.object(WatchReads, "read", self._recording_fetches()),
        ):
            await self._put("unwatched", self._large_value())
            for name in "k-large0", "k-large1":
                await self._put(name, self._large_value())
            await self._put("k-expiring", "a", f"?ttl_s={TTL_S}")
            if self.has_absent_node:
                await self.world.stop(self._absent)
            self._slow_down_links()
            await asyncio.sleep(4)
            following = asyncio.create_task(self._follow())
            try:
                await self._change_keys()
                await self._check_rest()
            finally:
                following.cancel()
        if self.has_absent_node:
            await self.world.start(self._absent)

    def _large_value(self):
        """It exceeds an event even if it is stored compressed."""
        return b85encode(self.rng.randbytes(LARGE_BYTES)).decode()

    def _slow_down_links(self):
        world = self.world
        rate = self.link_bytes_per_s
        inward, outward = (BandwidthLimit(world.loop, rate) if rate else None for _ in range(2))
        for other in sorted({*world.names} - {self._node}):
            for ends, limit in ((other, self._node), inward), ((self._node, other), outward):
                link = world.network.link(*ends)
                link.bottleneck = limit
                link.base_s = self.round_trip_s / 2 or link.base_s

    def _recording_fetches(self):
        read_for_watch = WatchReads.read

        async def recording(objects, key, *arguments):
            generation, view = await read_for_watch(objects, key, *arguments)
            if key.key.startswith(b"k-large") and view.exists:
                self._fetched.append(key.key.decode())
            return generation, view

        return recording

    # -- clients -----------------------------------------------------------------------------------

    async def _follow(self):
        while True:
            self._shown = {}
            path = f"{PATH}/watch?prefix=k"
            connection = await WatchConnection.open(self._node, path, self._on_event)
            try:
                await connection.closed
            finally:
                connection.transport.abort()
            await asyncio.sleep(0.2)

    def _on_event(self, event):
        if event.get("ended"):
            self.count("ended by their deleted keys")
            if not (self.has_little_memory and event["code"] == "overloaded"):
                self.report("ended", "*", event["error"])
        elif "key" in event:
            self._shown[event["key"]] = event

    async def _put(self, name, value, query=""):
        if name.startswith("k") and name not in self._written:
            self._written.append(name)
        body = {"value": value}
        await ask_http(self._entry, "PUT", f"{PATH}/keys/{name}/versions{query}", {}, body)

    async def _read_heavily(self):
        while True:
            await ask_http(self._node, "GET", f"{PATH}/keys/unwatched")
            await asyncio.sleep(0.05)

    async def _change_keys(self):
        count = self.heavy_readers
        readers = [asyncio.create_task(self._read_heavily()) for _ in range(count)]
        try:
            for number in range(DELETED_KEYS):
                await self._put(f"k{number}", "a")
                await asyncio.sleep(0.3)
                await ask_http(self._entry, "DELETE", f"{PATH}/keys/k{number}")
                await asyncio.sleep(self.round_trip_s + 0.2 * count)
                self._check_memory()
            await self._put("k-last", "a")
        finally:
            for reader in readers:
                reader.cancel()

    # -- checks ------------------------------------------------------------------------------------

    def _check_memory(self):
        keys = self._service._topics.follower.keys.values()
        deleted_count = sum(not followed.is_counted for followed in keys)
        if 1500 * deleted_count > limits.DELETED_BYTES_MAX:
            self.report("memory", "*", f"{self._node} keeps {deleted_count} deleted keys")

    async def _check_rest(self):
        await asyncio.sleep(SETTLING_S)
        if self.has_suspend:
            self.world.suspend_all(2 * TTL_S)
            await asyncio.sleep(SETTLING_S)
        follower = self._service._topics.follower
        read_count = follower.read_count
        await asyncio.sleep(IDLE_S)
        shown = dict(self._shown)
        idle_count = follower.read_count - read_count
        is_readable = True
        for name in self._written:
            reply = await ask_http(self._entry, "GET", f"{PATH}/keys/{name}/versions")
            event = shown.get(name, {"values": []})
            if reply.status not in (200, 404):
                is_readable = False
                continue
            values = values_in(reply.json)
            expected = "too large" if name.startswith("k-large") and values else values
            actual = "too large" if "too_large" in event else event.get("error") or values_in(event)
            if actual != expected:
                self.report("diverged", name, f"{actual!s:.80} instead of {expected}")
        if idle_count and is_readable:
            self.report("idle reads", "*", f"{idle_count} reads in {IDLE_S} s without a change")
        self._check_fetches()

    def _check_fetches(self):
        view = self.world.node(self._node).view
        for name in sorted({*self._fetched}):
            key = view.generations.encode_key(Key(BUCKET_TYPE.encode(), b"b", name.encode()))
            if self._node not in view.primaries(key):
                self.report("fetched", name, "a value that is only announced was fetched")
