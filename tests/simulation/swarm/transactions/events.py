"""What happens to a cluster amid its transactions. Each event is over when its method returns.

Some events last until the cluster has adapted to them, and then check these invariants:

majority  A transaction succeeds through any node that reaches a majority for each of its keys.
unlocked  While one node is down, and after every fault, each key can be read and written.
space     While all disks are full, each key can be read, and DEL deletes several keys.
          A key with a TTL still needs a synchronised clock.
collected A key that was only ever locked disappears from all disks.
"""

import asyncio
import itertools
import math
from contextlib import suppress

from chaos.simulation.links import Cut
from chaos.simulation.process import ProcessDied
from chaos.simulation.world import until
from dynamo.errors import DynamoError
from dynamo.storage.memory_engine import SimulatedDisk
from tests.simulation.support.copies import holders, primaries, stored_key
from tests.simulation.support.redis_clients import Error
from tests.simulation.support.restoring import restore_dump
from tests.simulation.support.service import SETTLED_S
from tests.simulation.support.sides import split
from tests.simulation.swarm.ordering.events import ClusterEvents
from tests.simulation.swarm.transactions.groups import GHOST

SLOW_LINK_S = 0.12
SWEPT_S = 25.0
COLLECTED_S_MAX = 90.0


class TransactionEvents(ClusterEvents):
    """The events of the ordering swarm, and those that are hazards for transactions."""

    def __init__(self, trial):
        super().__init__(trial.world)
        self._trial = trial

    def _any_node(self):
        return self._rng.choice(self._world.names)

    async def crash(self):
        """The node that the clients used last dies, and stays down."""
        world, trial = self._world, self._trial
        world.crash(name := trial.node, silent=self._rng.random() < 0.5)
        await trial.calm_down(SETTLED_S)
        others = [other for other in world.names if other != name]
        await trial.check_unlocked(trial.group, self._rng.choice(others))
        await world.start_all()

    async def stutter(self):
        """Drivers freeze for long enough that others abort their transactions, and then go on."""
        for _ in range(3):
            self._world.pause(name := self._trial.node)
            await self._trial.send_requests(4)
            await asyncio.sleep(self._rng.uniform(0.8, 2.0))
            self._world.resume(name)
            await self._trial.send_requests(5)

    async def slow_node(self):
        """A slow coordinator leaves time for a plain SET between two locks of a transaction."""
        slow = self._any_node()
        links = [self._world.network.link(name, slow) for name in self._world.names if name != slow]
        self._world.note_fault(slow, f"the links to {slow} are slow")
        for link in links:
            link.base_s += SLOW_LINK_S
        await self._trial.send_requests(24, pause_s=0.08)
        for link in links:
            link.base_s -= SLOW_LINK_S

    async def split(self):
        world = self._world
        names = self._rng.sample(world.names, len(world.names))
        sides = names[: len(names) // 2], names[len(names) // 2 :]
        world.trace.note_readable_event(f"the network is split into {sides}")
        split(world, *sides, self._rng.choice(list(Cut)))
        await self._trial.calm_down(SETTLED_S)
        for side in sides:
            await self._check_side(side)
        world.network.heal_all()

    def _keys_with_majority(self, group, side, *, has_majority=True):
        """Names for which this side of a network partition has, or lacks, most primaries."""
        node = self._world.node(side[0])
        for name in map("key{}".format, range(100)):
            reachable = set(primaries(node, group.key(name))).intersection(side)
            if (len(reachable) >= 2) is has_majority:
                yield name

    async def _check_side(self, side):
        """Use new keys, since a lock may refer to a slot on the other side."""
        group = self._trial.new_group([])
        group.strings += itertools.islice(self._keys_with_majority(group, side), 3)
        for name in side if group.strings else ():
            call = await self._trial.clients.transfer(group, name)
            group.counts["transactions in a network partition"] += 1
            if not call.is_acknowledged:
                group.report("majority", f"on the side {side}, {call}")

    async def flush(self):
        for _ in range(3):
            await asyncio.gather(
                self._trial.clients.flush(self._trial.group, self._any_node()),
                self._trial.send_requests(6),
            )

    async def fill(self):
        """Another program takes all free space of every disk, except for the reserve."""
        trial = self._trial
        shortage = self._begin_shortage()
        for machine in self._world.machines.values():
            machine.disk.full = True
        await trial.send_requests(6)
        await trial.calm_down(SETTLED_S)
        group = trial.group
        commands = [*map(group.read_command, group.names), *group.deletions()]
        calls = [await group.command(self._any_node(), *command) for command in commands]
        for call in calls:
            lacks_clock = "clock" in trial.plan.events and "synchronised clock" in call.error
            if not call.is_acknowledged and not lacks_clock:
                group.report("space", str(call))
        self._end_shortage(shortage)

    async def evict(self):
        """Some disks stop growing, so their nodes evict keys."""
        world = self._world
        shortage = self._begin_shortage()
        for name in self._rng.sample(world.names, self._rng.randint(1, len(world.names))):
            disk = world.machines[name].disk
            disk.bytes_max = int(disk.held_bytes * self._rng.choice([1.1, 1.3]))
        await self._trial.send_requests(30, pause_s=0.06)
        self._end_shortage(shortage)

    def _begin_shortage(self):
        self._world.trace.note_readable_event("disks are short of space")
        if "evict" in self._trial.plan.events:  # the databases then evict in every shortage
            self._world.note_lack_of_space()
        self._trial.shortages.append(shortage := [self._world.true_time_s(), math.inf])
        return shortage

    def _end_shortage(self, shortage):
        self._world.trace.note_readable_event("disks have free space")
        for machine in self._world.machines.values():
            machine.disk.full = False
            machine.disk.bytes_max = SimulatedDisk().bytes_max
        shortage[1] = self._world.true_time_s() + SETTLED_S

    async def dump(self):
        """Restoring a cluster's own dump must change nothing, even while keys are locked."""
        trial = self._trial
        dump, _ = await asyncio.gather(
            trial.listings.take_dump(self._any_node()), trial.send_requests(8)
        )
        if dump:
            await asyncio.gather(self._restore(dump), trial.send_requests(8))

    async def _restore(self, dump):
        with suppress(DynamoError, ProcessDied):
            await restore_dump(self._world, dump, self._any_node())
            self._trial.counts["transactions: restores"] += 1

    async def abandon(self):
        """A driver dies amid transactions on keys that no other client uses."""
        world, trial = self._world, self._trial
        group = trial.new_group([f"key{number}" for number in range(10)])
        driver, *others = self._rng.sample(world.names, len(world.names))
        await trial.calm_down(0)
        async with asyncio.TaskGroup() as tasks:
            requests = []
            for one, other in zip(group.strings[::2], group.strings[1::2], strict=True):
                pairs = one, trial.clients.new_token(), other, trial.clients.new_token()
                requests.append(tasks.create_task(group.command(driver, "MSET", *pairs)))
                await asyncio.sleep(self._rng.uniform(0.001, 0.005))
            await asyncio.wait(requests, return_when=asyncio.FIRST_COMPLETED)
            world.crash(driver)
        if self._rng.random() < 0.5:
            await world.start(driver)
        await asyncio.sleep(SWEPT_S)
        listed = await trial.listings.list_keys(group, others[0])
        read = await group.read_all(others[1])
        if isinstance(listed, Error) or not read.is_acknowledged:
            group.report("unlocked", f"KEYS returned {listed}, and then {read}")
        elif set(listed) != set(itertools.compress(group.strings, read.replies)):
            group.report("swept", f"KEYS returned {listed}, and then {read}")
        await world.start_all()

    async def collect(self):
        """Keys are deleted and locked, and clients return just as the collector removes them."""
        world, trial = self._world, self._trial
        group = trial.group
        await trial.calm_down(0)
        await group.command(self._any_node(), "DEL", *group.names)
        driver = self._any_node()
        deleting = asyncio.create_task(group.command(driver, "DEL", GHOST, *group.names))
        await asyncio.sleep(self._rng.uniform(0.003, 0.02))
        world.crash(driver)
        await deleting
        await world.start_all()
        ghost = group.key(GHOST)
        try:
            await until(
                lambda: len(holders(world, ghost)) < 3, within_s=COLLECTED_S_MAX, every_s=0.05
            )
        except TimeoutError:
            group.report("collected", f"{holders(world, ghost)} hold {stored_key(world, ghost)}")
