"""The causes that set a node's guards off (`docs/design/guards.md`), at once or in turn."""

import asyncio
import math
from contextlib import suppress
from dataclasses import replace
from itertools import combinations, cycle, product
from types import SimpleNamespace

from chaos.simulation.links import Cut
from chaos.simulation.world import until
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import DynamoError
from dynamo.rpc.messages.replicas import ReadLastWinner
from dynamo.storage.memory_engine import SimulatedDisk
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.service import SETTLED_S

LASTS_S = 40.0
TURNS_S = 70.0
TURN_S, PAUSE_S = 3.0, 2.0

DISABLING = ("stall", "crawl", "hang", "short", "full", "placement", "hints")
"""A node that suffers one of these may be unable to store a write."""


async def _delay(links, one_way_s, lasts_s):
    for link in links:
        link.base_s += one_way_s
    await asyncio.sleep(lasts_s)
    for link in links:
        link.base_s -= one_way_s


class Triggers:
    """Carries a plan out, and knows which nodes are healthy."""

    def __init__(self, world, plan):
        self.storing = world.names[: plan.nodes]
        self._world, self._plan = world, plan
        self._cut_off, self._disabled_until_s = set(), dict.fromkeys(world.names, -math.inf)
        self._changed_s = -math.inf  # when a node has last died, returned or been cut off

    def side_of(self, name):
        """The running nodes that a node can reach."""
        machines, cut_off = self._world.machines, self._cut_off
        return {
            one
            for one in machines
            if machines[one].is_serving and (one in cut_off) == (name in cut_off)
        }

    def is_in_majority(self, name):
        """Whether a node reaches most of the storing nodes."""
        return 2 * len(self.side_of(name).intersection(self.storing)) > len(self.storing)

    def are_all_links_slow(self):
        """Whether every round trip to a running node that stores data takes more than a second."""
        link = self._world.network.link
        running = [name for name, machine in self._world.machines.items() if machine.is_serving]
        round_trips_s = [
            link(node, peer).base_s + link(peer, node).base_s
            for node, peer in combinations(running, 2)
            if node in self.storing or peer in self.storing
        ]
        return min(round_trips_s, default=0) > 1

    def healthy_beside(self, name, since_s):
        """The healthy nodes in its reach since then; none if a change may be unnoticed."""
        is_settled = self._changed_s < since_s - SETTLED_S
        side = self.side_of(name) if is_settled else ()
        return {one for one in side if self._disabled_until_s[one] < since_s}

    async def run(self):
        world, plan = self._world, self._plan
        self._cut_off, self._changed_s = {*plan.cut_off}, world.loop.time()
        for name in plan.killed:
            world.crash(name)
        for one, other in product(plan.cut_off, sorted({*world.names} - self._cut_off)):
            world.network.cut(one, other, Cut.DROP)
            world.network.cut(other, one, Cut.DROP)
        if not plan.is_in_turn:
            await asyncio.gather(*(self._trigger(name, LASTS_S) for name in plan.victims))
            return
        until_s, names = world.loop.time() + TURNS_S, cycle(plan.victims)
        while world.loop.time() < until_s:
            await self._trigger(next(names), TURN_S)
            await asyncio.sleep(PAUSE_S)

    async def _trigger(self, name, lasts_s):
        world, trigger = self._world, self._plan.trigger
        world.note_fault(name, f"{trigger} begins on {name}")
        if trigger in DISABLING:
            self._disabled_until_s[name] = world.loop.time() + lasts_s + 1
        await getattr(self, f"_{trigger}")(world.machines[name], lasts_s)
        world.note_fault(name, f"{trigger} ends on {name}")

    # -- lag ---------------------------------------------------------------------------------------

    async def _crawl(self, machine, lasts_s, flush_s=0.6):
        now_s = self._world.loop.time
        until_s = now_s() + lasts_s
        machine.stall_s = lambda: max(min(flush_s, until_s - now_s()), 0)
        await asyncio.sleep(lasts_s)

    async def _hang(self, machine, lasts_s):
        await self._crawl(machine, lasts_s, flush_s=lasts_s)

    _stall = _hang

    async def _distance(self, machine, lasts_s, one_way_s=0.15):
        await _delay(self._links_of(machine), one_way_s, lasts_s)

    def _links_of(self, machine):
        links = self._world.network.links_among(self._world.machines)
        return [link for link in links if machine.name in (link.source, link.target)]

    async def _redial(self, machine, lasts_s, one_way_s=0.55):
        """Its links are too slow for a handshake, and it loses its connection to one node."""
        world, lost = self._world, self.storing[0]
        links = [link for link in self._links_of(machine) if link.base_s < one_way_s]
        self._disabled_until_s[lost] = world.loop.time() + lasts_s + SETTLED_S
        machine.node.links.peers.reset_connection(lost)
        await _delay(links, one_way_s, lasts_s)

    # -- space -------------------------------------------------------------------------------------

    async def _short(self, machine, lasts_s, free_share=0.25):
        machine.disk.bytes_max = int(machine.disk.held_bytes * (1 + free_share))
        await asyncio.sleep(lasts_s)
        machine.disk.bytes_max = SimulatedDisk().bytes_max

    async def _full(self, machine, lasts_s):
        await self._short(machine, lasts_s, free_share=0)

    async def _placement(self, machine, lasts_s):
        """A new placement, which moves nothing, arrives when its disk has no reserve left."""
        machine.disk.exhausted = True
        nodes = self._world.running_nodes()
        newest = max((node.view.placement for node in nodes), key=lambda one: one.epoch)
        for node in nodes:
            node.view.merge_gossip_record(
                replace(newest, epoch=newest.epoch + 1).to_gossip_record()
            )
        await asyncio.sleep(lasts_s)
        machine.disk.exhausted = False

    async def _hints(self, machine, lasts_s):
        quota = machine.node.stores.hints.quota
        usual_bytes, quota.bytes_max = quota.bytes_max, 5000
        await asyncio.sleep(lasts_s)
        quota.bytes_max = usual_bytes

    # -- others ------------------------------------------------------------------------------------

    async def _restart(self, machine, lasts_s, *, is_wiped=False):
        world = self._world
        self._changed_s = math.inf
        world.crash(machine.name)
        if is_wiped:
            world.wipe(machine.name)
        await world.start(machine.name)
        await until(lambda: machine.is_serving, within_s=30)
        self._changed_s = world.loop.time()
        await asyncio.sleep(lasts_s + SETTLED_S)

    async def _wipe(self, machine, lasts_s):
        await self._restart(machine, lasts_s, is_wiped=machine.starts == 1)

    async def _move(self, machine, lasts_s):
        """Keys get other coordinators, and it does not tell them its last conditional writes."""
        served = machine.node.links.served
        handler, served[ReadLastWinner] = served[ReadLastWinner], lambda _request, _asked: None
        weights = dict.fromkeys(self.storing, 1) | {machine.name: 9}
        with suppress(DynamoError):  # another move is under way, or a node is missing
            await change_membership(self._world, MembershipChanges(weight=weights), at=machine.name)
        await asyncio.sleep(lasts_s)
        served[ReadLastWinner] = handler

    async def _certificate(self, machine, lasts_s):
        admin = machine.api.admin
        admin._certificates = SimpleNamespace(why_invalid=lambda: "the certificate has expired")
        await asyncio.sleep(lasts_s)
        admin._certificates = None

    async def _clock(self, machine, lasts_s):
        self._world.set_clock(machine.name, machine.skew_ms + 30_000)
        await asyncio.sleep(lasts_s)
