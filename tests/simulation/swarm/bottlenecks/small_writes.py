"""Small writes that need the slow node, and must get through while its link is full."""

import asyncio
import math

from tests.simulation.swarm.conditions.http_ports import path_of

PAUSE_S = 0.5
WRITE_S_MAX = 2.0
BLOCKAGE_S_MAX = 5.0
FAILED_SHARE_MAX = 0.05


class SmallWrites:
    """Writes one key to all of its primaries, twice a second."""

    def __init__(self, world, ask, key, plan):
        # Clients' large requests may be split only after they have blocked the link a second time,
        # and the replies that were requested before that must still cross it.
        blockage_count = 2 if plan.has_large_requests else 1
        self._discovery_s = (
            blockage_count * BLOCKAGE_S_MAX + plan.requested_bytes / plan.bytes_per_s
        )
        self._world = world
        self._loop = world.loop
        self._ask = ask
        self._path = f"{path_of(key)}?pw=3&timeout={WRITE_S_MAX * 1000:.0f}"
        self._writes = []
        self._excused = []
        self._measured_links = set()

    def excuse(self, for_s, *, past_s=0.0):
        """Do not judge the writes that overlap the last `past_s` or the next `for_s` seconds."""
        now_s = self._loop.time()
        self._excused.append((now_s - past_s, now_s + for_s))

    async def run(self, is_done):
        async with asyncio.TaskGroup() as writes:
            while not is_done.is_set():
                writes.create_task(self._write())
                await asyncio.sleep(PAUSE_S)
                self._excuse_first_blockages()

    def _excuse_first_blockages(self):
        """A process learns that its link to a peer is slow by blocking it."""
        for node in self._world.running_nodes():
            links = {(node, peer) for peer in node.ctx.slow_links.by_peer}
            if not links <= self._measured_links:
                self._measured_links |= links
                self.excuse(self._discovery_s, past_s=WRITE_S_MAX)

    async def _write(self):
        began_s = self._loop.time()
        reply = await self._ask("PUT", self._path, b"small")
        self._writes.append((began_s, self._loop.time(), reply.failure))

    def judged_writes(self):
        return [
            (began_s, ended_s, failure)
            for began_s, ended_s, failure in self._writes
            if not any(
                began_s <= last_s and first_s <= ended_s for first_s, last_s in self._excused
            )
        ]

    def describe_excess_failures(self):
        """The failed writes if there are too many of them, and otherwise ""."""
        judged = self.judged_writes()
        failed = [
            f"{began_s:.1f} s: {failure or 'too slow'}"
            for began_s, ended_s, failure in judged
            if failure or ended_s - began_s > WRITE_S_MAX
        ]
        if len(failed) <= math.ceil(FAILED_SHARE_MAX * len(judged)):
            return ""
        return f"{len(failed)} of {len(judged)} failed, at {'; '.join(failed[:4])}"
