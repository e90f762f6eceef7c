"""Messages in the swarm of regions: eu and us share one channel, and keep another to themselves.

Whatever fails, a shared message arrives at most once, in order and soon, and no other message
leaves its region. When all is well again, shared ones cross.
"""

import asyncio
from contextlib import suppress
from functools import partial
from itertools import count

from chaos.simulation.process import ProcessDied
from dynamo.core.regions.channels import ChannelSharing
from tests.simulation.support.sockets import RedisSocket

MARKER = "private"
"""In every name and value that must stay in its region."""

AMONG = ("eu", "us")
SHARED, RESIDENT = "shared", f"{MARKER}-channel"
LATE_S = 10.0
"""3 s for the link, 3 s within the region, and the delay of their handshakes."""


class ChannelClients:
    """A subscriber at each node, and publishers in each region."""

    def __init__(self, globe, broken):
        self._globe, self._broken, self._numbers = globe, broken, count()
        self._rng = globe.worlds["eu"].rng("channels")

    async def prepare(self):
        asked = ChannelSharing(prefix=SHARED, among=[*AMONG])
        for name in AMONG:
            await self._globe.operate(name, lambda it: it.share_channels(asked))
        for world in self._globe.worlds.values():
            for node in world.names:
                await self._listen(node)

    async def run(self, has_ended):
        while not has_ended.is_set():
            await asyncio.sleep(self._rng.expovariate(4.0))
            world = self._rng.choice([*self._globe.worlds.values()])
            if not world.machines[node := self._rng.choice(world.names)].is_paused:
                with suppress(ProcessDied):
                    await self._publish(node)

    async def judge(self, members):
        if "us" in members:
            socket = await self._listen(self._globe.worlds["us"].names[-1])
            await asyncio.sleep(LATE_S)  # for each node to find a contact
            for node in (nodes := self._globe.worlds["eu"].names):
                await self._publish(node)
            await asyncio.sleep(1)
            if {text.split()[0] for _, text in socket.messages} != {*nodes}:
                self._broken.append(f"of the messages of {nodes}, us has {socket.messages}")

    async def _listen(self, node):
        socket = RedisSocket(self._globe.world_of(node), node)
        await socket.pipeline(("SUBSCRIBE", SHARED), ("SUBSCRIBE", RESIDENT))
        socket.on_push = partial(self._on_message, node, {})
        return socket

    async def _publish(self, node):
        socket, now_s = RedisSocket(self._globe.world_of(node), node), self._globe.loop.time()
        channels = SHARED, RESIDENT, SHARED
        await socket.pipeline(
            *(("PUBLISH", one, f"{node} {next(self._numbers)} {now_s}") for one in channels)
        )
        socket.close()

    def _on_message(self, node, last, push):
        source, number, sent_s = push[2].split()
        worlds = {self._globe.world_of(one) for one in (source, node)}
        regions = {world.options.prefix for world in worlds}
        thawed_s = max(one.thawed_s for world in worlds for one in world.machines.values())
        if len(regions) > 1 and (push[1] != SHARED or regions != {*AMONG}):
            self._broken.append(f"{push} has left its region for {node}")
        if int(number) <= last.get(source, -1):
            self._broken.append(f"{push} came after {last[source]} at {node}")
        if self._globe.loop.time() > max(float(sent_s), thawed_s) + LATE_S:
            self._broken.append(f"{push} came late at {node}")
        last[source] = int(number)
