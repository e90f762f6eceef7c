"""What happens to the slow node, its peers and its link during the transfers."""

import asyncio

from chaos.simulation.links import Cut
from dynamo.storage.memory_engine import SimulatedDisk
from tests.simulation.support.bottleneck import SLOWEST_BYTES_PER_S
from tests.simulation.swarm.bottlenecks.plans import RESTARTS

FAST_BYTES_PER_S = 100_000_000

NOTICED_S = 10.0
"""For the nodes to reconnect, and to adapt to the speed of a link."""

RECONNECTED_S = 1.5
OUTAGE_S_MAX = 20.0
SLOWDOWN_S = 35.0


class Events:
    """Runs the events of a plan.

    Attributes:
        lost_s: the time that repair may have lost through outages.
        restart_count: each restart or full disk may discard the pieces that have been sent.
    """

    def __init__(self, world, bottleneck, small_writes, *, survives_power_cuts):
        self.lost_s = 0.0
        self.restart_count = 0
        self._ways_to_stop = ("stop", "kill", "power_off" if survives_power_cuts else "kill")
        self._world = world
        self._bottleneck = bottleneck
        self._small_writes = small_writes
        self._rng = world.rng("events")

    async def run(self, events, within_s):
        """Run the events in turn, with pauses that add up to less than `within_s`."""
        for event in events:
            await asyncio.sleep(self._rng.uniform(0, within_s / len(events)))
            self._world.trace.note_readable_event(f"event: {event}")
            if event in RESTARTS:
                is_slow_node = event == "restart_slow_node"
                await self._restart(self._bottleneck.name if is_slow_node else self._busiest_peer())
            elif event == "outage":
                await self._cut(self._bottleneck.peers)
            elif event == "peer_outage":
                await self._cut([self._busiest_peer()])
            elif event == "slow_disk_fills":
                await self._fill_disks([self._bottleneck.name])
            elif event == "all_disks_fill":
                await self._fill_disks(self._world.names)
            elif event == "recovers":
                self._bottleneck.change_speed(FAST_BYTES_PER_S)
            else:
                await self._slow_down()

    async def reset_connections(self, every_s, is_done):
        while every_s and not is_done.is_set():
            await asyncio.sleep(every_s)
            self._small_writes.excuse(RECONNECTED_S)
            for peer in self._bottleneck.peers:
                self._world.network.reset(peer, self._bottleneck.name)

    def _busiest_peer(self):
        return max(self._bottleneck.peers, key=self._bottleneck.bytes_by_peer.__getitem__)

    def _allow_for(self, outage_s):
        self.lost_s += outage_s + NOTICED_S
        self._small_writes.excuse(outage_s + NOTICED_S)

    async def _slow_down(self):
        usual_bytes_per_s = self._bottleneck.bytes_per_s
        self._allow_for(0)
        self._bottleneck.change_speed(SLOWEST_BYTES_PER_S)
        await asyncio.sleep(SLOWDOWN_S)
        self._bottleneck.change_speed(usual_bytes_per_s)

    async def _fill_disks(self, names):
        """Leave the disks only their reserves for a while."""
        full_s = self._rng.uniform(1, OUTAGE_S_MAX)
        self.restart_count += 1
        self._allow_for(full_s)
        self._world.note_lack_of_space()
        disks = [self._world.machines[name].disk for name in names]
        for disk in disks:
            disk.bytes_max = disk.held_bytes
        await asyncio.sleep(full_s)
        for disk in disks:
            disk.bytes_max = SimulatedDisk().bytes_max

    async def _restart(self, name):
        world = self._world
        if world.machines[name].is_retired:
            return
        down_s = self._rng.choice((0, 0.5, 4))
        self.restart_count += 1
        self._allow_for(down_s)
        how = self._rng.choice(self._ways_to_stop)
        if how == "stop":
            await world.stop(name)
        else:
            world.crash(name, silent=how == "power_off")
        await asyncio.sleep(down_s)
        await world.start(name)

    async def _cut(self, peers):
        network = self._world.network
        outage_s = self._rng.uniform(1, OUTAGE_S_MAX)
        mode = self._rng.choice([*Cut])
        self._allow_for(outage_s)
        for peer in peers:
            network.cut(peer, self._bottleneck.name, mode)
            network.cut(self._bottleneck.name, peer, mode)
        await asyncio.sleep(outage_s)
        network.heal_all()
