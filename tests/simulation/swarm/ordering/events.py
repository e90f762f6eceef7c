"""What happens to a small cluster amid the commands. Each event is over when its method returns."""

import asyncio
from contextlib import suppress
from statistics import median_low

from chaos.simulation.links import Cut
from chaos.simulation.world import until
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import DynamoError
from tests.simulation.support.reshaping import change_membership


class ClusterEvents:
    """Lets them happen, one at a time.

    Attributes:
        leaps_s: when the time that most clocks have passed jumped ahead by 10 s or more.
    """

    def __init__(self, world):
        self._world, self._rng, self.leaps_s = world, world.rng("events"), []

    async def restart(self):
        world = self._world
        names = self._rng.sample(world.names, self._rng.choice([1, 1, 2, 3]))
        for name in names:
            world.crash(name)
        await asyncio.gather(*map(world.start, names))
        await until(lambda: all(node.is_serving for node in world.running_nodes()), within_s=30)

    async def freeze(self):
        self._world.pause(name := self._rng.choice(self._world.names))
        await asyncio.sleep(self._rng.choice([0.05, 0.5, 2.5]))
        self._world.resume(name)

    async def cut(self):
        self.cut_one_link()
        await asyncio.sleep(self._rng.choice([0.05, 0.5, 2.5]))
        self._world.network.heal_all()

    def cut_one_link(self):
        """In one direction or both, until somebody heals it."""
        link, mode = self._rng.sample(self._world.names, 2), self._rng.choice([*Cut])
        for source, target in (link, link[::-1])[: self._rng.choice([1, 2, 2])]:
            self._world.trace.note_readable_event(f"{mode.value} {source}>{target}")
            self._world.network.cut(source, target, mode)

    async def clock(self):
        """Any number of clocks jump, and stay wrong."""
        world, rng = self._world, self._rng
        skew_ms = rng.choice([-1, 1]) * rng.choice([300, 15_000, 3_600_000])
        before_ms = self._skew_of_most_ms()
        for name in rng.sample(world.names, rng.randint(1, len(world.names))):
            world.set_clock(name, skew_ms)
        if self._skew_of_most_ms() - before_ms >= 10_000:
            self.leaps_s.append(world.loop.time())

    def _skew_of_most_ms(self):
        return median_low(machine.skew_ms for machine in self._world.machines.values())

    def align_clocks(self):
        """While the clocks have no majority, scripts are refused."""
        skew_ms = max(machine.skew_ms for machine in self._world.machines.values())
        for name in self._world.names:
            self._world.set_clock(name, skew_ms)

    async def wipe(self):
        world = self._world
        await self._rebuilt()
        world.crash(name := self._rng.choice(world.names))
        world.wipe(name)
        await world.start(name)
        await self._rebuilt()

    async def _rebuilt(self):
        def is_over():
            return all(
                one.is_serving and one.stores.rebuild.has_all_data
                for one in self._world.running_nodes()
            )

        await until(is_over, within_s=120, every_s=0.05)

    async def move(self):
        world, rng = self._world, self._rng
        if len(world.names) == 3:
            await world.start(world.add_machine())
        else:
            with suppress(DynamoError):  # these weights may change nothing
                await change_membership(
                    world, MembershipChanges(weight={n: rng.randint(1, 5) for n in world.names})
                )
        await until(lambda: not world.describe_disagreements(), within_s=120, every_s=0.05)
